package embedded_test

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// startInApp starts a server with the relative store "store" in the working directory app, and
// stores a value. It returns the parent of app. The caller checks the result of Shutdown.
func startInApp(t *testing.T, log *strings.Builder) (srv *embedded.Server, root string) {
	t.Helper()
	if runtime.GOOS == "windows" {
		t.Skip("Windows does not move or delete a directory that is in use")
	}
	root = t.TempDir()
	natstest.Check(t, os.Mkdir(filepath.Join(root, "app"), 0o700))
	t.Chdir(filepath.Join(root, "app"))

	logger := slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelError}))
	cfg := embedded.Config{Addr: embedded.None, StoreDir: "store", Logger: logger}
	srv = natstest.Must(embedded.Start(testContext(t), cfg))(t)
	t.Cleanup(func() { _ = srv.Shutdown(testContext(t)) })
	put(t, bucket(t, connect(t, srv, nats.NoReconnect())), "v")
	return srv, root
}

func TestServerStopsIfItsStoreIsGone(t *testing.T) {
	natstest.Medium(t)
	for name, change := range map[string]func() error{
		"the working directory is renamed": func() error { return os.Rename("../app", "../old") },
		"the streams are deleted":          func() error { return os.RemoveAll("store/jetstream") },
		"another store takes its place": func() error {
			return errors.Join(os.Rename("store", "old"), os.MkdirAll("store/jetstream", 0o700))
		},
		"a file takes its place": func() error {
			return errors.Join(os.Rename("store", "old"), os.WriteFile("store", nil, 0o600))
		},
	} {
		t.Run(name, func(t *testing.T) {
			natstest.FakeTime(t, func(t *testing.T) {
				var log strings.Builder
				srv, _ := startInApp(t, &log)
				nc := connect(t, srv, nats.NoReconnect())
				natstest.Check(t, srv.Ready())

				natstest.Check(t, change())
				time.Sleep(time.Second)

				if !nc.IsClosed() {
					t.Error("a client is still connected, want it closed")
				}
				_, connectErr := srv.InProcessConn()
				for call, err := range map[string]error{
					"InProcessConn": connectErr,
					"Health":        srv.Health(),
					"Ready":         srv.Ready(),
					"Shutdown":      srv.Shutdown(testContext(t)),
				} {
					if !errors.Is(err, embedded.ErrStore) {
						t.Errorf("%s = %v, want ErrStore", call, err)
					}
				}
				if want := "moved or deleted"; !strings.Contains(log.String(), want) {
					t.Errorf("the log is %q, want %q", &log, want)
				}
			})
		})
	}
}

func TestStoppingReportsAStoreThatHasJustMoved(t *testing.T) {
	for _, call := range []string{"Restart", "Shutdown"} {
		t.Run(call, func(t *testing.T) {
			natstest.FakeTime(t, func(t *testing.T) {
				srv, root := startInApp(t, new(strings.Builder))
				stop := srv.Shutdown
				if call == "Restart" {
					stop = srv.Restart
				}

				natstest.Check(t, os.Rename("../app", "../old"))
				if err := stop(testContext(t)); !errors.Is(err, embedded.ErrStore) {
					t.Errorf("%s = %v, want ErrStore", call, err)
				}

				moved := embedded.Config{Addr: embedded.None, StoreDir: filepath.Join(root, "old", "store")}
				hasValue(t, connect(t, start(t, moved)), "in the moved store")
			})
		})
	}
}

func TestServerContinuesIfItsPathStillLeadsToTheStore(t *testing.T) {
	natstest.FakeTime(t, func(t *testing.T) {
		srv, _ := startInApp(t, new(strings.Builder))

		natstest.Check(t, os.Rename("store", "shared"))
		natstest.Check(t, os.Symlink("shared", "store"))
		time.Sleep(time.Second)

		hasValue(t, connect(t, srv), "behind a link")
		shutdown(t, srv)
	})
}
