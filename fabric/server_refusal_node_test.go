package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A node whose password has changed says so, in its events and in the errors of its calls. Its
// attempts grow rare, and it comes back when the password is right again.
func TestChangedPassword(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		password := func(p string) {
			s.Tune(func(o *server.Options) { o.Username, o.Password = "u", p })
			s.Restart()
		}
		password("old")
		var attempts atomic.Int64
		n := join(t, s, "a", func(c *fabric.Config) {
			c.NATS = append(c.NATS, nats.UserInfoHandler(func() (string, string) { attempts.Add(1); return "u", "old" }))
		})
		refused := make(chan error, 100)
		go func() {
			for e, err := range n.Events(t.Context()) {
				if err != nil {
					return
				}
				if e.Kind == fabric.Disconnected && errors.Is(e.Err, nats.ErrAuthorization) {
					refused <- e.Err
				}
			}
		}()
		password("new")
		natstest.AwaitWithin(t, 5*time.Second, "an event with the reason", refused)
		if err := n.Send(t.Context(), "b", nil); !errors.Is(err, fabric.ErrDisconnected) || !errors.Is(err, nats.ErrAuthorization) {
			t.Errorf("Send = %v, want ErrDisconnected and ErrAuthorization", err)
		}
		if _, err := n.Request(t.Context(), "b", nil); !errors.Is(err, nats.ErrAuthorization) {
			t.Errorf("Request = %v, want ErrAuthorization", err)
		}
		before := attempts.Load()
		time.Sleep(10 * time.Minute)
		if got := attempts.Load() - before; got < 30 || got > 60 {
			t.Errorf("%d attempts in ten minutes, want one every 10 to 20 s", got)
		}
		if len(refused) != 0 {
			t.Error("the same reason was reported twice")
		}
		password("old")
		time.Sleep(20 * time.Second)
		if n.Incarnation() == 0 {
			t.Error("the node is not back 20 s after its password became right again")
		}
	})
}

// If waiting cannot help, Join fails at once, and the error gives the reason.
func TestJoinThatCannotSucceed(t *testing.T) {
	s := natstest.Start(t, func(o *server.Options) { o.Username, o.Password = "u", "p" })
	wrong := nats.UserInfo("u", "x")
	for _, tt := range []struct {
		name string
		opts []nats.Option
		want error
		says string
	}{
		{"no credentials", nil, nats.ErrAuthorization, "Config.Login"},
		{"wrong password", []nats.Option{wrong}, nats.ErrAuthorization, ""},
		{"nats.go is to wait for a server", []nats.Option{wrong, nats.RetryOnFailedConnect(true)}, nats.ErrAuthorization, ""},
		{"no credentials file", []nats.Option{nats.UserCredentials("/no/such.creds")}, fs.ErrNotExist, ""},
		{"no authority file", []nats.Option{nats.RootCAs("/no/such.pem")}, fs.ErrNotExist, ""},
		{"no TLS there", []nats.Option{nats.Secure()}, nats.ErrSecureConnWanted, ""},
		{"two kinds of token", []nats.Option{nats.Token("x"), nats.TokenHandler(func() string { return "" })}, fabric.ErrConfig, ""},
	} {
		ctx := within(t, 20*time.Second)
		_, err := fabric.Join(ctx, fabric.Config{Cluster: "c", URL: s.URL(), NATS: tt.opts})
		if !errors.Is(err, fabric.ErrConnect) || !errors.Is(err, tt.want) || !strings.Contains(err.Error(), tt.says) || ctx.Err() != nil {
			t.Errorf("%s: Join = %v, want %v at once, and %q in it", tt.name, err, tt.want, tt.says)
		}
	}
}

// However few subscriptions the server allows, a node either joins or says that they are too few.
func TestTooFewSubscriptions(t *testing.T) {
	natstest.Medium(t)
	joined := false
	for limit := 1; !joined; limit += 2 {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			s.Tune(func(o *server.Options) { o.MaxSubs = limit })
			s.Restart()
			ctx := within(t, time.Minute)
			n, err := fabric.Join(ctx, fabric.Config{Cluster: "c", NATS: s.Link().Options()})
			switch {
			case err == nil:
				joined = true
				leave(t, n)
			case !errors.Is(err, fabric.ErrLimit) || !strings.Contains(err.Error(), "max_subscriptions"):
				t.Errorf("with %d subscriptions: Join = %v, want ErrLimit", limit, err)
			case ctx.Err() != nil:
				t.Errorf("with %d subscriptions: the error came after a minute", limit)
			}
			if limit > 100 {
				t.Fatal("a node needs more than 100 subscriptions")
			}
		})
		if t.Failed() {
			return
		}
	}
}

// A node that may not publish markers cannot try whether the server takes more subscriptions. It joins topics all the same.
func TestTopicWithoutMarkers(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.Tune(func(o *server.Options) {
			o.Users = []*server.User{{Username: "u", Password: "p", Permissions: &server.Permissions{
				Publish: &server.SubjectPermission{Deny: []string{"fab._.>"}},
			}}}
		})
		s.Restart()
		n := join(t, s, "a", func(c *fabric.Config) { c.NATS = append(c.NATS, nats.UserInfo("u", "p")) })
		for range 2 {
			natstest.Must(n.JoinTopic(t.Context(), "news"))(t)
		}
		if err := n.Flush(t.Context()); !errors.Is(err, fabric.ErrPermission) {
			t.Errorf("Flush = %v, want ErrPermission", err)
		}
	})
}

// However many topics a node joins, it can still coordinate the members. Otherwise the server would refuse any
// subscription of the node at the next reconnect.
func TestTopicsLeaveRoom(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.Tune(func(o *server.Options) { o.MaxSubs = 40 })
		s.Restart()
		first := join(t, s, "first")
		var refused atomic.Int64
		n := join(t, s, "n", func(c *fabric.Config) {
			c.NATS = append(c.NATS, nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
				if errors.Is(err, nats.ErrMaxSubscriptionsExceeded) {
					refused.Add(1)
				}
			}))
		})
		await(t, n, "first", "n")
		// A standby makes its own subscriptions just after Join. If the topics came first, those
		// would use up the reserve.
		time.Sleep(time.Second)

		for i, err := 0, error(nil); err == nil; i++ {
			_, err = n.JoinTopic(t.Context(), fmt.Sprint("t", i))
		}
		time.Sleep(time.Second) // in fake time
		refused.Store(0)
		leave(t, first)
		join(t, s, "last") // n admits it
		s.Restart()
		time.Sleep(10 * time.Second) // in fake time
		if got := refused.Load(); got != 0 {
			t.Errorf("the server has refused %d subscriptions that the node needs", got)
		}
	})
}

// A connection too many is an error that names the limit, unless another ends soon.
func TestTooFewConnections(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.Tune(func(o *server.Options) { o.MaxConn = 1 })
		s.Restart()
		first := s.Connect()
		cfg := fabric.Config{Cluster: "c", NATS: s.Link().Options()}
		if _, err := fabric.Join(t.Context(), cfg); !errors.Is(err, fabric.ErrLimit) || !errors.Is(err, fabric.ErrConnect) {
			t.Errorf("Join = %v, want ErrLimit", err)
		}
		time.AfterFunc(2*time.Second, first.Close)
		n, err := fabric.Join(t.Context(), cfg)
		if err != nil {
			t.Fatalf("Join, while the other connection ends: %v", err)
		}
		leave(t, n)
	})
}

// With nats.NoEcho the server sends a node nothing of its own. Flush and Drain end all the same.
func TestNoEcho(t *testing.T) {
	for _, borrowed := range []bool{false, true} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			n := join(t, s, "a", func(c *fabric.Config) {
				if borrowed {
					c.NATS, c.Conn = nil, s.Connect(nats.NoEcho())
				} else {
					c.NATS = append(c.NATS, nats.NoEcho())
				}
			})
			ctx := within(t, 10*time.Second)
			mustSend(t, ctx, n, "nobody", nil)
			if err := n.Flush(ctx); !errors.Is(err, fabric.ErrNoPeer) {
				t.Errorf("borrowed %v: Flush = %v, want ErrNoPeer", borrowed, err)
			}
			if err := n.Drain(ctx); err != nil {
				t.Errorf("borrowed %v: Drain = %v", borrowed, err)
			}
		})
	}
}

// A node that has reached the limit of subscriptions learns it for each further topic, and can join others when
// it has left some.
func TestTooManyTopics(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.Tune(func(o *server.Options) { o.MaxSubs = 40 })
		s.Restart()
		n := join(t, s, "a")
		var joined []*fabric.Topic
		refused := 0
		for i := range 60 {
			topic, err := n.JoinTopic(t.Context(), fmt.Sprint("t", i))
			switch {
			case err == nil && refused == 0:
				joined = append(joined, topic)
			case err == nil:
				t.Errorf("topic %d was joined after %d were refused", i, refused)
			case !errors.Is(err, fabric.ErrLimit):
				t.Errorf("topic %d: %v, want ErrLimit", i, err)
			default:
				refused++
			}
			time.Sleep(10 * time.Second)
		}
		if len(joined) < 3 || refused == 0 {
			t.Fatalf("%d topics were joined and %d refused", len(joined), refused)
		}
		if again, err := n.JoinTopic(t.Context(), joined[0].Name()); err != nil {
			t.Errorf("a topic that the node is in already: %v", err)
		} else {
			again.Leave()
		}
		for _, topic := range joined[:3] {
			topic.Leave()
		}
		if _, err := n.JoinTopic(t.Context(), "last"); err != nil {
			t.Errorf("after some topics were left: %v", err)
		}
	})
}

// A logHook is a log destination that calls a function with each line.
type logHook func(line string)

func (h logHook) Write(line []byte) (int, error) { h(string(line)); return len(line), nil }

func (h logHook) logger() *slog.Logger { return slog.New(slog.NewTextHandler(h, nil)) }

// If the server falls silent while a node joins, Join ends soon after its ctx, however long the lease is.
func TestJoinCutOff(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		l := s.Link()
		log := logHook(func(line string) {
			if strings.Contains(line, "became the coordinator") { // the node holds its PID, and is in no view yet
				l.Cut()
			}
		})
		ctx := within(t, 3*time.Second)
		began := time.Now()
		_, err := fabric.Join(ctx, fabric.Config{Cluster: "c", NATS: l.Options(), Lease: time.Minute, Logger: log.logger()})
		if took := time.Since(began); !errors.Is(err, context.DeadlineExceeded) || took > 6*time.Second {
			t.Errorf("Join = %v after %v, want DeadlineExceeded within 6 s", err, took)
		}
	})
}

// If the server refuses the subscription for messages after a reconnect, the log says so. The node stays a
// member, and would otherwise be deaf without a trace.
func TestSubscriptionRefusedLater(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const inbox = "fab.c.production.u.a.*"
		forbid := func(subjects ...string) {
			s.Tune(func(o *server.Options) {
				o.Users = []*server.User{{Username: "u", Password: "p", Permissions: &server.Permissions{
					Subscribe: &server.SubjectPermission{Deny: subjects},
				}}}
			})
			s.Restart()
		}
		forbid()
		told := make(chan string, 100)
		join(t, s, "a", func(c *fabric.Config) {
			c.NATS = append(c.NATS, nats.UserInfo("u", "p"))
			c.Logger = linesWith(told, inbox)
		})
		forbid(inbox)
		natstest.Await(t, "a line of the log that names "+inbox, told)
	})
}

// linesWith returns a log that gives told each line with all of these texts. It drops the line if told is full.
func linesWith(told chan string, texts ...string) *slog.Logger {
	return logHook(func(line string) {
		if slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(line, text) }) {
			return
		}
		select {
		case told <- line:
		default:
		}
	}).logger()
}

// A new handler checks with a test message that the node has subscriptions to spare.
func TestLostTestMessageIsNoSubscriptionLimit(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct {
		borrowed bool
		maxSubs  int
		want     error
	}{
		"own connection":             {want: context.DeadlineExceeded},
		"own connection, with limit": {maxSubs: 40, want: fabric.ErrLimit},
		"Config.Conn":                {borrowed: true, want: context.DeadlineExceeded},
		"Config.Conn, with limit":    {borrowed: true, maxSubs: 40, want: fabric.ErrLimit},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			s.Tune(func(o *server.Options) { o.MaxSubs = tt.maxSubs })
			s.Restart()
			a := join(t, s, "a", func(c *fabric.Config) {
				if tt.borrowed {
					c.Conn, c.NATS = s.Connect(), nil
				}
			})
			for i := range tt.maxSubs {
				a.JoinTopic(t.Context(), fmt.Sprint("t", i))
			}
			time.Sleep(time.Minute) // the node forgets those refusals

			var lost atomic.Bool
			s.Intercept(wire.NewSubjects("c", "production", "a").Mark("*")+"more", func([]byte) []byte {
				lost.Store(true)
				return nil
			})
			if err := a.Serve(within(t, time.Second), "greet", 1, accept); !errors.Is(err, tt.want) {
				t.Errorf("Serve = %v, want %v", err, tt.want)
			}
			natstest.Eventually(t, "a lost test message", lost.Load)
		})
	}
}
