//go:build unix

package nodetest

import (
	"context"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/nats/servercreds"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// embeddedServerEnv makes the test binary run as an embedded member of a natstest cluster.
const embeddedServerEnv = "NATSFABRIC_EMBEDDED_SERVER"

func init() { AsChild(embeddedServerEnv, runEmbeddedServer) }

// WithEmbeddedServers returns setup for a cluster of embedded servers, each in a process of its own.
// They have credentials, because early elections need the system account. system logs in to that.
func WithEmbeddedServers(t *testing.T, setup natstest.Setup) (_ natstest.Setup, system nats.Option) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "credentials.json")
	creds, _, err := servercreds.ReadOrCreate(path)
	natstest.Check(t, err)

	setup.Login = creds.User + ":" + creds.Password
	setup.Command = func(conf string) *exec.Cmd { return ChildCommand(os.Args[0], embeddedServerEnv, conf+"|"+path) }
	return setup, nats.UserInfo(servercreds.SystemUser, creds.System)
}

// runEmbeddedServer runs a server until a signal stops it. text holds the paths of natstest's
// configuration file, from which it takes the addresses, TLS and the store, and of the credentials.
func runEmbeddedServer(text string) error {
	confPath, credentials, _ := strings.Cut(text, "|")
	conf, err := server.ProcessConfigFile(confPath)
	if err != nil {
		return err
	}
	cfg := embedded.Config{
		Name:        conf.ServerName,
		Addr:        net.JoinHostPort(conf.Host, strconv.Itoa(conf.Port)),
		Listen:      net.JoinHostPort(conf.Cluster.Host, strconv.Itoa(conf.Cluster.Port)),
		StoreDir:    conf.StoreDir,
		Credentials: credentials,
		Logger:      slog.New(slog.NewTextHandler(os.Stderr, nil)),
		Options: func(o *server.Options) {
			o.HTTPHost, o.HTTPPort = conf.HTTPHost, conf.HTTPPort
			o.Cluster.Advertise = conf.Cluster.Advertise
			o.Cluster.NoAdvertise = conf.Cluster.NoAdvertise
			o.JetStreamMaxStore = conf.JetStreamMaxStore
			o.SyncAlways = conf.SyncAlways
			o.TLSConfig = conf.TLSConfig
			o.AllowNonTLS = conf.AllowNonTLS
		},
	}
	for _, route := range conf.Routes {
		cfg.Routes = append(cfg.Routes, route.Host)
	}

	stopped, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGUSR2) // the second is for lame duck mode
	defer stop()
	srv, err := embedded.Start(context.Background(), cfg)
	if err != nil {
		return err
	}
	<-stopped.Done()
	return srv.Shutdown(context.Background())
}
