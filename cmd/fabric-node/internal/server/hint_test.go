package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/spf13/pflag"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cmdtest"
	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestStartHints(t *testing.T) {
	t.Parallel()
	listener := natstest.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer listener.Close()
	taken, routes := listener.Addr().String(), natstest.Must(freeAddrs(3))(t)
	secrets := natstest.Must(embedded.Init(t.TempDir(), []string{"127.0.0.1:4222"}))(t)
	absent := filepath.Join(t.TempDir(), "absent.json")

	standalone, member, inUse := filepath.Join(t.TempDir(), "old store"), t.TempDir(), t.TempDir()
	natstest.Check(t, os.MkdirAll(filepath.Join(standalone, "jetstream/$G/streams/S"), 0o700))
	natstest.Check(t, os.MkdirAll(filepath.Join(member, "jetstream/$SYS/_js_/_meta_"), 0o700))
	running := natstest.Must(embedded.Start(t.Context(), embedded.Config{StoreDir: inUse}))(t)
	defer running.Shutdown(t.Context())

	for _, tt := range []struct {
		cfg  embedded.Config
		want string
	}{
		{embedded.Config{Addr: ":0"}, "--tls-cert"},
		{embedded.Config{Addr: ":0", Credentials: absent}, "server init to " + absent},
		{embedded.Config{Addr: taken}, "another --addr"},
		{embedded.Config{Leafs: taken}, "another --leafs"},
		{embedded.Config{Listen: taken, Routes: []string{taken, routes[1], routes[2]}}, "another --listen"},
		{embedded.Config{StoreDir: inUse}, "stop the server that uses " + inUse},
		{embedded.Config{StoreDir: member}, "add the --routes"},
		{
			embedded.Config{StoreDir: standalone, Listen: routes[0], Routes: routes, Credentials: secrets.Server},
			"fabric-node server migrate --from " + advice.Quote(standalone) + " --context " + advice.Quote(secrets.Client),
		},
		{
			embedded.Config{StoreDir: filepath.Join(standalone, "jetstream"), Listen: routes[0], Routes: routes},
			"fabric-node server migrate --from " + advice.Quote(standalone) + " --context",
		},
	} {
		if tt.cfg.Listen == taken && !natstest.CanCluster {
			continue
		}
		tt.cfg.StoreDir = cmp.Or(tt.cfg.StoreDir, embedded.Temporary)
		set := &serverSet{app: &cli.App{}}
		err := set.start(t.Context(), []embedded.Config{tt.cfg})
		if got := set.app.Hint(err); !strings.Contains(got, tt.want) {
			t.Errorf("the hint for %v is %q, want %q in it", err, got, tt.want)
		}
		natstest.Check(t, set.stop(t.Context()))
	}
}

func TestMigrateHints(t *testing.T) {
	refusal := func(code jetstream.ErrorCode) error { return &jetstream.APIError{ErrorCode: code} }
	for _, tt := range []struct {
		err           error
		version, want string
	}{
		{embedded.ErrStoreInUse, "2.15.3", "--from"},
		{nats.ErrPermissionViolation, "2.15.3", "client.json"},
		{nats.ErrNoResponders, "2.15.3", "JetStream"},
		{refusal(10130), "2.15.3", "nothing is left to do"},
		{refusal(10074), "2.15.3", "--replicas 1"},
		{refusal(10005), "2.15.3", "start all new servers"},
		{refusal(10047), "2.15.3", "max_file"},
		{refusal(10062), "2.14.10", "2.15 or later"},
		{errors.Join(refusal(10065), context.DeadlineExceeded), "2.15.3", "refusal"},
		{context.DeadlineExceeded, "2.15.3", "--timeout (now 10m0s)"},
	} {
		got := migrateHint(fmt.Errorf("x: %w", tt.err), tt.version, 10*time.Minute)
		if !strings.Contains(got, tt.want) || strings.Contains(got, "--timeout") != strings.Contains(tt.want, "--timeout") {
			t.Errorf("the hint for %v from %s is %q, want %q in it", tt.err, tt.version, got, tt.want)
		}
	}
}

func TestMigrateAdvisesRepairingEachFabric(t *testing.T) {
	var log cmdtest.Output
	a := &cli.App{Log: slog.New(slog.NewTextHandler(&log, nil))}
	a.Opts.Cluster, a.Opts.Env, a.Opts.Context = "fabric", "production", "client.json"

	warnAboutMemberStore(a, t.TempDir(), []string{"KV_fab_shop_production", "KV_fab_crm_test", "KV_settings", "ORDERS", "fab_shop_production_mail"})
	for _, fabric := range []string{"-k shop -e production", "-k crm -e test"} {
		want := regexp.MustCompile(`fabric-node fabric repair --min-token \d{16} ` + fabric + " --context client.json")
		if !want.MatchString(log.String()) {
			t.Errorf("the log lacks %q:\n%s", want, &log)
		}
	}
	if got := strings.Count(log.String(), "fabric repair"); got != 2 {
		t.Errorf("the log advises %d repairs, want 2:\n%s", got, &log)
	}
}

// The log of the servers of --nodes is dropped while they start, and the second of them cannot start.
func TestLocalClusterReportsAndRemovesNewCredentials(t *testing.T) {
	natstest.NeedsCluster(t)
	t.Parallel()
	for _, named := range []bool{false, true} {
		var log cmdtest.Output
		f := &Flags{nodes: 3, Addr: "127.0.0.1:0", Store: t.TempDir()}
		path := filepath.Join(f.Store, "credentials.json")
		if named {
			f.credentials = path
		}
		natstest.Check(t, os.WriteFile(filepath.Join(f.Store, "n2"), nil, 0o600))

		_, err := f.start(t.Context(), &cli.App{Log: slog.New(slog.NewTextHandler(&log, nil))}, &pflag.FlagSet{})
		if !errors.Is(err, embedded.ErrStore) || cmdtest.Exists(path) || strings.Contains(log.String(), path) != named {
			t.Errorf("named %v: the error is %v, the file exists: %v, and the log is %q", named, err, cmdtest.Exists(path), &log)
		}
	}
}
