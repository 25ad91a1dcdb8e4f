package conn

import (
	"errors"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A slowStartLog is a server's logger that delays the start of its JetStream.
type slowStartLog struct{ delay time.Duration }

func (l slowStartLog) Noticef(format string, _ ...any) {
	if format == "Starting JetStream" {
		time.Sleep(l.delay)
	}
}
func (slowStartLog) Warnf(string, ...any)  {}
func (slowStartLog) Fatalf(string, ...any) {}
func (slowStartLog) Errorf(string, ...any) {}
func (slowStartLog) Debugf(string, ...any) {}
func (slowStartLog) Tracef(string, ...any) {}

func TestDialWaitsForInProcessServer(t *testing.T) {
	for _, kind := range []string{"owned", "borrowed"} {
		t.Run(kind, func(t *testing.T) {
			opts := &server.Options{JetStream: true, StoreDir: t.TempDir(), DontListen: true, NoSigs: true}
			natstest.FakeTime(t, func(t *testing.T) {
				const startDelay = 10 * time.Second
				srv := natstest.Must(server.NewServer(opts))(t)
				srv.SetLogger(slowStartLog{delay: startDelay}, false, false)
				began := time.Now()
				go srv.Start()
				defer srv.Shutdown()
				defer srv.ReadyForConnections(time.Minute)
				time.Sleep(100 * time.Millisecond)

				cfg := config(nats.InProcessServer(srv))
				if kind == "borrowed" {
					cfg.Borrowed = natstest.Dial(t, "", nats.InProcessServer(srv))
				}
				early, err := Dial(natstest.Within(t, 3*time.Second), cfg)
				if err == nil {
					early.Close()
				}
				if !errors.Is(err, errdefs.ErrConnect) || !errors.Is(err, errServerNotReady) {
					t.Errorf("Dial during the start = %v, want ErrConnect and %v", err, errServerNotReady)
				}

				c := natstest.Must(Dial(natstest.Within(t, time.Minute), cfg))(t)
				defer c.Close()
				if got := time.Since(began); got < startDelay {
					t.Errorf("Dial succeeded after %v, want at least %v", got, startDelay)
				}
			})
		})
	}
}

// A hidingProvider forwards only InProcessConn.
type hidingProvider struct{ srv *server.Server }

func (p hidingProvider) InProcessConn() (net.Conn, error) { return p.srv.InProcessConn() }

// A forwardingProvider is a hidingProvider that follows the advice of the refusal.
type forwardingProvider struct{ hidingProvider }

func (p forwardingProvider) ReadyForConnections(timeout time.Duration) bool {
	return p.srv.ReadyForConnections(timeout)
}

func TestDialRefusesProviderThatHidesItsServer(t *testing.T) {
	natstest.FakeTime(t, func(t *testing.T) {
		hiding := hidingProvider{startOwnServer(t, func(*server.Options) {})}
		for name, tt := range map[string]struct {
			provider nats.InProcessConnProvider
			want     error
		}{
			"a value":                   {hiding, errHiddenServer},
			"a pointer":                 {&hiding, errHiddenServer},
			"a type that also forwards": {forwardingProvider{hiding}, nil},
		} {
			owned, borrowed := config(nats.InProcessServer(tt.provider)), config()
			borrowed.Borrowed = natstest.Dial(t, "", nats.InProcessServer(tt.provider))

			for kind, cfg := range map[string]Config{"owned": owned, "borrowed": borrowed} {
				c, err := Dial(natstest.Within(t, time.Minute), cfg)
				if err == nil {
					c.Close()
				}
				if option, ok := errors.AsType[*OptionError](err); ok {
					err = option.Err
				}
				if !errors.Is(err, tt.want) {
					t.Errorf("%s, %s: Dial = %v, want %v", name, kind, err, tt.want)
				}
			}
		}
	})
}

// Each attempt counts against nats.MaxReconnects, so it must not fail at once.
func TestOneAttemptOutlastsAShortLoad(t *testing.T) {
	opts := &server.Options{JetStream: true, StoreDir: t.TempDir(), DontListen: true, NoSigs: true}
	natstest.FakeTime(t, func(t *testing.T) {
		srv := natstest.Must(server.NewServer(opts))(t)
		srv.SetLogger(slowStartLog{delay: 1500 * time.Millisecond}, false, false)
		go srv.Start()
		defer srv.Shutdown()
		defer srv.ReadyForConnections(time.Minute)
		time.Sleep(100 * time.Millisecond)

		provider := gatedServer{InProcessConnProvider: srv, gate: &Gate{}}
		natstest.Must(provider.InProcessConn())(t).Close()
	})
}

// A lazyServer has no server during its first call, and starts one in the second.
type lazyServer struct {
	*server.Server
	start func() *server.Server
	calls int
}

func (l *lazyServer) InProcessConn() (net.Conn, error) {
	l.calls++
	switch l.calls {
	case 1:
		return nil, errors.New("no server yet")
	case 2:
		l.Server = l.start()
	}
	return l.Server.InProcessConn()
}

// startOwnServer returns when the store is loaded. By default, the server has no listener.
func startOwnServer(t *testing.T, tune func(*server.Options)) *server.Server {
	opts := &server.Options{Host: "127.0.0.1", JetStream: true, StoreDir: t.TempDir(), DontListen: true, NoSigs: true}
	tune(opts)
	srv := natstest.Must(server.NewServer(opts))(t)
	srv.Start()
	t.Cleanup(srv.Shutdown)
	return srv
}

func TestDialStartsLazyServer(t *testing.T) {
	natstest.FakeTime(t, func(t *testing.T) {
		lazy := &lazyServer{start: func() *server.Server { return startOwnServer(t, func(*server.Options) {}) }}
		natstest.Must(Dial(natstest.Within(t, time.Minute), config(nats.InProcessServer(lazy))))(t).Close()
	})
}

// This also fails if nats-server changes the type or the text of Healthz.
func TestDialAcceptsServerWithTakenPort(t *testing.T) {
	natstest.Medium(t)
	const host = "127.0.0.1"
	occupant := natstest.Must(net.Listen("tcp", host+":0"))(t)
	t.Cleanup(func() { occupant.Close() })
	taken := occupant.Addr().(*net.TCPAddr).Port

	for name, tune := range map[string]func(*server.Options){
		"client port taken": func(o *server.Options) {
			o.DontListen = false
			o.Port = taken
		},
		"websocket port taken": func(o *server.Options) { o.Websocket = server.WebsocketOpts{Host: host, Port: taken, NoTLS: true} },
		"leaf port taken":      func(o *server.Options) { o.LeafNode = server.LeafNodeOpts{Host: host, Port: taken} },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			srv := startOwnServer(t, tune)
			cfg := config(nats.InProcessServer(srv))
			natstest.Must(Dial(natstest.Within(t, 20*time.Second), cfg))(t).Close()

			cfg.Borrowed = natstest.Dial(t, "", nats.InProcessServer(srv))
			natstest.Must(Dial(natstest.Within(t, 20*time.Second), cfg))(t)
		})
	}
}

// A neverReadyServer stands for one with DontListen and a cluster port, whose Shutdown would hang.
type neverReadyServer struct{ nats.InProcessConnProvider }

func (neverReadyServer) ReadyForConnections(time.Duration) bool { return false }

func TestDialAcceptsServerWithoutJetStream(t *testing.T) {
	natstest.FakeTime(t, func(t *testing.T) {
		srv := neverReadyServer{startOwnServer(t, func(o *server.Options) { o.JetStream = false })}
		natstest.Must(Dial(natstest.Within(t, time.Minute), config(nats.InProcessServer(srv))))(t).Close()
	})
}

func TestBorrowedConnectionInLameDuckMode(t *testing.T) {
	natstest.Medium(t)
	srv := startOwnServer(t, func(o *server.Options) {
		o.DontListen = false
		o.Port = server.RANDOM_PORT
		o.LameDuckGracePeriod = time.Minute
	})
	cfg := config()
	cfg.Borrowed = natstest.Dial(t, "", nats.InProcessServer(srv))

	var wg sync.WaitGroup
	defer wg.Wait()
	defer srv.Shutdown()
	wg.Go(srv.LameDuckShutdown)
	natstest.Eventually(t, "lame duck mode", func() bool { return srv.Addr() == nil })

	natstest.Must(Dial(natstest.Within(t, 20*time.Second), cfg))(t)
	natstest.Check(t, CheckBeforeCreate(cfg.Borrowed))
}

func TestStoppedServerIsNotAwaited(t *testing.T) {
	natstest.FakeTime(t, func(t *testing.T) {
		srv := startOwnServer(t, func(*server.Options) {})
		srv.Shutdown()
		began := time.Now()
		if err := checkServerLoaded(srv); err == nil || time.Since(began) > 0 {
			t.Errorf("checkServerLoaded = %v after %v, want an error at once", err, time.Since(began))
		}
	})
}
