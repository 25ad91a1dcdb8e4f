package embedded_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// onStreamLoad returns a server's logger that calls f before each stream is loaded.
func onStreamLoad(f func()) *slog.Logger {
	return natstest.OnLog(func(r slog.Record) {
		if strings.Contains(r.Message, "Starting restore for stream") {
			f()
		}
	})
}

// leadInProcess joins through an in-process connection, and wins an election.
func leadInProcess(t *testing.T, srv *embedded.Server, cfg fabric.Config) (*fabric.Node, *election.Term) {
	t.Helper()
	cfg.Cluster = "shop"
	cfg.NATS = []nats.Option{nats.InProcessServer(srv)}
	node := natstest.Must(fabric.Join(testContext(t), cfg))(t)
	t.Cleanup(func() {
		limited, cancel := context.WithTimeout(context.Background(), time.Second) // srv may be down
		defer cancel()
		node.Leave(limited)
	})

	billing := natstest.Must(election.New(node, election.Config{Name: "billing"}))(t)
	return node, natstest.Must(billing.Campaign(t.Context()))(t)
}

func TestLeaderKeepsTermThroughRestarts(t *testing.T) {
	natstest.Gate(t)
	dir := t.TempDir()
	natstest.FakeTime(t, func(t *testing.T) {
		var loads atomic.Int64
		srv := start(t, embedded.Config{
			Addr:     embedded.None,
			StoreDir: dir,
			Options:  func(o *server.Options) { o.SyncAlways = false },
			Logger: onStreamLoad(func() {
				loads.Add(1)
				time.Sleep(100 * time.Millisecond) // the node tries to reconnect meanwhile
			}),
		})
		_, term := leadInProcess(t, srv, fabric.Config{})

		const restarts = 100
		for i := range restarts {
			natstest.Check(t, srv.Restart(t.Context()))
			time.Sleep(time.Second)
			if err := term.Put(testContext(t), "cursor", []byte("42")); err != nil {
				t.Fatalf("Put after restart %d = %v, want the term to continue", i+1, err)
			}
		}
		if got := loads.Load(); got < restarts {
			t.Errorf("%d loads were delayed, want at least %d", got, restarts)
		}
	})
}

func TestRestartKeepsStoredData(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	restart := func(t *testing.T, f *restartFixture) {
		f.whileLoading = func() {
			if err := f.connectError(); !errors.Is(err, embedded.ErrClosed) || !strings.Contains(err.Error(), "restarting") {
				t.Errorf("InProcessConn during the load = %v, want ErrClosed that says restarting", err)
			}
		}
		natstest.Check(t, f.servers[0].Restart(testContext(t)))
	}

	for _, tt := range []struct {
		name      string
		clustered bool
		slow      bool
		restart   func(*testing.T, *restartFixture)
	}{
		{name: "Restart", restart: restart},
		{name: "cluster member", clustered: true, slow: true, restart: restart},
		{name: "canceled", restart: func(t *testing.T, f *restartFixture) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			f.whileLoading = cancel
			f.startAfterFailure(t, f.servers[0].Restart(ctx), context.Canceled)
		}},
		{name: "port taken", slow: true, restart: func(t *testing.T, f *restartFixture) {
			f.whileLoading = func() {
				if l, err := net.Listen("tcp", f.cfg.Addr); err == nil {
					t.Cleanup(func() { l.Close() })
				}
			}
			f.startAfterFailure(t, f.servers[0].Restart(testContext(t)), embedded.ErrAddrInUse)
		}},
		{name: "full disk", restart: func(t *testing.T, f *restartFixture) {
			natstest.Check(t, embedded.FailWithFullDisk(f.servers[0]))
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.slow {
				natstest.Slow(t)
			}
			t.Parallel()
			cfgs := []embedded.Config{{Addr: freeAddrs(t, 1)[0], StoreDir: t.TempDir()}}
			if tt.clustered {
				cfgs = memberConfigs(t)
			}
			f := newRestartFixture(t, cfgs)
			stored := storeFabricData(t, f.servers[0])

			tt.restart(t, f)
			natstest.Eventually(t, "the load of the store", f.hasLoaded.Load)
			retry(t, "await the server", time.Second, func(context.Context) error {
				return errors.Join(f.connectError(), f.servers[0].Health())
			})

			js := natstest.JetStream(t, connect(t, f.servers[0]))
			for _, srv := range f.servers {
				for stream, want := range stored {
					if tt.clustered {
						moveStreamLeader(t, js, stream, srv.Name())
					}
					got := findMessage(t, js, stream, want.Data)
					if got == nil || got.Sequence != want.Sequence || !got.Time.Equal(want.Time) {
						t.Errorf("%s on %s has %+v, want %+v", stream, srv.Name(), got, want)
					}
				}
			}
		})
	}
}

// A restartFixture has servers of which the first has many streams, and loads them slowly.
type restartFixture struct {
	servers      []*embedded.Server
	cfg          embedded.Config // of the first server
	whileLoading func()          // called once, before any stream is loaded
	hasLoaded    atomic.Bool
}

func newRestartFixture(t *testing.T, cfgs []embedded.Config) *restartFixture {
	t.Helper()
	f := &restartFixture{whileLoading: func() {}}
	for i := range cfgs {
		cfgs[i].Logger = slog.New(slog.DiscardHandler)
		cfgs[i].Options = func(o *server.Options) {
			o.SyncAlways = false
			o.Tags.Add(fmt.Sprint("server", i))
		}
	}
	cfgs[0].Logger = onStreamLoad(sync.OnceFunc(func() {
		f.whileLoading()
		time.Sleep(2 * time.Second) // a node that could connect would replace its streams by then
		f.hasLoaded.Store(true)
	}))
	f.cfg = cfgs[0]
	f.servers = startAll(t, cfgs)

	// The server loads up to 64 streams at once, and these come before those of the fabric.
	js := natstest.JetStream(t, connect(t, f.servers[0]))
	defer js.Conn().Close()
	for i := range 100 {
		cfg := jetstream.StreamConfig{Name: fmt.Sprint("EVENTS_", i), Placement: &jetstream.Placement{Tags: []string{"server0"}}}
		retry(t, "create "+cfg.Name, 5*time.Second, func(ctx context.Context) error {
			_, err := js.CreateStream(ctx, cfg)
			return err
		})
	}
	return f
}

func (f *restartFixture) connectError() error {
	c, err := f.servers[0].InProcessConn()
	if err == nil {
		c.Close()
	}
	return err
}

// startAfterFailure checks the error of a failed Restart, and starts a new server on the store.
func (f *restartFixture) startAfterFailure(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("Restart = %v, want %v", got, want)
	}
	if err := f.connectError(); err != embedded.ErrClosed {
		t.Errorf("InProcessConn after a failed restart = %v, want only %v", err, embedded.ErrClosed)
	}

	shutdown(t, f.servers[0])
	f.cfg.Addr = embedded.None
	f.servers[0] = start(t, f.cfg)
}

// storeFabricData starts a node that stores a value, waiting mail, a dead letter and a record of
// the history. It returns these messages by the names of their streams.
func storeFabricData(t *testing.T, srv *embedded.Server) map[string]*jetstream.RawStreamMsg {
	t.Helper()
	node, term := leadInProcess(t, srv, fabric.Config{PID: "leader", Lease: 15 * time.Second, Mailbox: fabric.Mailbox{On: true, Attempts: 1}})
	go node.Handle(t.Context(), 1, func(context.Context, *fabric.Message) ([]byte, error) {
		return nil, errors.New("refused")
	})
	natstest.Check(t, term.Put(testContext(t), "cursor", []byte("a value")))
	for _, to := range []fabric.PID{"absent", "leader"} {
		natstest.Check(t, node.SendMsg(testContext(t), &fabric.Message{To: to, Mode: fabric.Durable, Data: []byte("for " + to)}))
	}

	js := natstest.JetStream(t, connect(t, srv))
	defer js.Conn().Close()
	stored := map[string]*jetstream.RawStreamMsg{}
	for stream, text := range map[string]string{
		"KV_fab_shop_production":      "a value",
		"fab_shop_production_mail":    "for absent",
		"fab_shop_production_dead":    "for leader",
		"fab_shop_production_history": "leader",
	} {
		natstest.Eventually(t, text+" in "+stream, func() bool {
			stored[stream] = findMessage(t, js, stream, []byte(text))
			return stored[stream] != nil
		})
	}
	return stored
}

// findMessage returns the first message that contains data, or nil. It reads the leader's replica.
func findMessage(t *testing.T, js jetstream.JetStream, stream string, data []byte) (found *jetstream.RawStreamMsg) {
	t.Helper()
	retry(t, "read "+stream, 5*time.Second, func(ctx context.Context) error {
		s, err := js.Stream(ctx, stream)
		if err != nil {
			return err
		}
		s.CachedInfo().Config.AllowDirect = false // any replica may reply to a direct get

		for next := uint64(1); ; next = found.Sequence + 1 {
			found, err = s.GetMsg(ctx, next, jetstream.WithGetMsgSubject(">"))
			if errors.Is(err, jetstream.ErrMsgNotFound) {
				return nil
			}
			if err != nil || bytes.Contains(found.Data, data) {
				return err
			}
		}
	})
	return found
}

// moveStreamLeader makes the named server the leader of a stream.
func moveStreamLeader(t *testing.T, js jetstream.JetStream, stream, name string) {
	t.Helper()
	retry(t, "make "+name+" lead "+stream, time.Second, func(ctx context.Context) error {
		s, err := js.Stream(ctx, stream)
		if err != nil {
			return err
		}
		leader := s.CachedInfo().Cluster.Leader
		if leader == name {
			return nil
		}

		request := fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, name)
		_, err = js.Conn().RequestWithContext(ctx, fmt.Sprintf(server.JSApiStreamLeaderStepDownT, stream), request)
		return errors.Join(fmt.Errorf("the leader is %q", leader), err)
	})
}
