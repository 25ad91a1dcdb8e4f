package fabric_test

import (
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestJoinWaitsForTheMailStreams(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		resume := s.Intercept("$JS.API.STREAM.INFO.fab_c_production_mail", func([]byte) []byte { return nil })
		defer time.AfterFunc(20*time.Second, resume).Stop()

		cfg := fabric.Config{Cluster: "c", PID: "a", NATS: s.Link().Options(), Mailbox: fabric.Mailbox{On: true}}
		node := natstest.Must(fabric.Join(t.Context(), cfg))(t)
		natstest.Check(t, node.Leave(t.Context()))
	})
}

// A new cluster counts some of its servers as offline at first.
func TestJoinRetriesATemporaryRefusalOfAStream(t *testing.T) {
	natstest.Medium(t)
	const offline = `{"error":{"code":400,"err_code":10005,"description":"no suitable peers for placement, peer offline"}}`
	for _, c := range []struct {
		name, stream, reply string
		lasts               time.Duration
		warnings            int64
	}{
		{"bucket", "KV_fab_c_production", offline, 10 * time.Second, 1},
		{"mail", "fab_c_production_mail", offline, 10 * time.Second, 1},
		{"dead letters", "fab_c_production_dead", offline, 10 * time.Second, 1},
		{"history", "fab_c_production_history", offline, 10 * time.Second, 0}, // Join does not wait for it
	} {
		t.Run(c.name, func(t *testing.T) {
			natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
				resume := s.Intercept("$JS.API.STREAM.CREATE."+c.stream, func([]byte) []byte { return []byte(c.reply) })
				defer time.AfterFunc(c.lasts, resume).Stop()
				var warnings atomic.Int64
				log := natstest.OnLog(func(r slog.Record) {
					if r.Level == slog.LevelWarn && strings.Contains(r.Message, "offline") {
						warnings.Add(1)
					}
				})

				cfg := fabric.Config{Cluster: "c", PID: "a", NATS: s.Link().Options(), Mailbox: fabric.Mailbox{On: true}, Logger: log}
				node := natstest.Must(fabric.Join(t.Context(), cfg))(t)
				defer node.Leave(t.Context())
				time.Sleep(2 * c.lasts)

				js := natstest.Must(jetstream.New(s.Connect()))(t)
				natstest.Must(js.Stream(t.Context(), c.stream))(t)
				if got := warnings.Load(); got != c.warnings {
					t.Errorf("%d warnings about an offline server, want %d", got, c.warnings)
				}
			})
		})
	}
}

func TestJoinWarnsWhileAtTheConnectionLimit(t *testing.T) {
	t.Parallel()
	s := natstest.Start(t, func(o *server.Options) {
		natstest.Check(t, o.ProcessConfigString(`no_auth_user: u
			accounts { A { jetstream: enabled, limits { max_connections: 1 }, users: [{user: u, password: p}] } }`))
	})
	other := natstest.Dial(t, s.URL())
	var warned atomic.Bool
	log := natstest.OnLog(func(r slog.Record) {
		if r.Level == slog.LevelWarn && strings.Contains(r.Message, "connection limit") {
			warned.Store(true)
			other.Close()
		}
	})

	cfg := fabric.Config{Cluster: "c", URL: s.URL(), Lease: time.Minute, Logger: log}
	node, err := fabric.Join(within(t, 20*time.Second), cfg)
	if err != nil || !warned.Load() {
		t.Fatalf("Join = %v, warned: %t; want a warning and then success", err, warned.Load())
	}
	node.Leave(t.Context())
}

func TestJoinHidesASecretInPlaceOfItsFile(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const secret = "-----BEGIN USER NKEY SEED-----\ncanary"
		for _, option := range []nats.Option{nats.UserCredentials(secret), nats.ClientCert(secret, secret)} {
			_, err := fabric.Join(t.Context(), fabric.Config{Cluster: "c", NATS: append(s.Link().Options(), option)})
			if !errors.Is(err, fabric.ErrConfig) || strings.Contains(err.Error(), "canary") {
				t.Errorf("Join = %v, want ErrConfig without the secret", err)
			}
		}
	})
}
