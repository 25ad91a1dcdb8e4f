package embedded_test

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestStoreMustBeChosen(t *testing.T) {
	t.Parallel()
	_, err := embedded.Start(testContext(t), embedded.Config{})
	if !errors.Is(err, embedded.ErrConfig) || !strings.Contains(err.Error(), "embedded.Temporary") {
		t.Errorf("Start without a store = %v, want ErrConfig that names embedded.Temporary", err)
	}

	for name, cfg := range map[string]embedded.Config{
		"a leaf node":        {Hub: freeAddrs(t, 1)},
		"a store in Options": {Options: func(o *server.Options) { o.StoreDir = t.TempDir() }},
	} {
		srv, err := embedded.Start(testContext(t), cfg)
		if err != nil {
			t.Errorf("%s: Start = %v, want nil", name, err)
			continue
		}
		shutdown(t, srv)
	}
}

func TestRelativeStoreStaysAfterChdir(t *testing.T) {
	first, second := t.TempDir(), t.TempDir()
	t.Chdir(first)
	srv := start(t, embedded.Config{StoreDir: "store"})

	t.Chdir(second)
	put(t, bucket(t, connect(t, srv)), "v")
	shutdown(t, srv)

	if got := natstest.Must(os.ReadDir(second))(t); len(got) > 0 {
		t.Errorf("the new working directory has %v, want nothing", got)
	}
	hasValue(t, connect(t, start(t, embedded.Config{StoreDir: filepath.Join(first, "store")})), "after a restart")
}

func TestRelativeStoreFollowsLinksAsTheSystemDoes(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows resolves .. before links")
	}
	app, link := t.TempDir(), filepath.Join(t.TempDir(), "current")
	natstest.Check(t, os.Mkdir(filepath.Join(app, "v1"), 0o700))
	natstest.Check(t, os.Symlink(filepath.Join(app, "v1"), link))
	t.Chdir(link)

	start(t, embedded.Config{Addr: embedded.None, StoreDir: "../store"})
	natstest.Must(os.Stat(filepath.Join(app, "store", "embedded.lock")))(t)
}

func TestStorageLimitOfOptionsApplies(t *testing.T) {
	t.Parallel()
	for _, limit := range []int64{4<<30 - 1, 4 << 30, 4<<30 + 1} {
		srv := start(t, embedded.Config{Addr: embedded.None, Options: func(o *server.Options) { o.JetStreamMaxStore = limit }})
		if got := embedded.StorageLimit(srv); got != limit {
			t.Errorf("the storage limit is %d, want %d", got, limit)
		}
	}
}
