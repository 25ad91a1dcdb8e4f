package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
	"github.com/natsfabric/natsfabric/status/probe"
)

// denySubjects returns server options that deny subjects to the user "app", but not to others.
func denySubjects(publish []string, subscribe ...string) func(*server.Options) {
	return func(o *server.Options) {
		o.NoAuthUser = "ops"
		o.Users = []*server.User{{Username: "ops"}, {Username: "app", Password: "p", Permissions: &server.Permissions{
			Publish:   &server.SubjectPermission{Deny: publish},
			Subscribe: &server.SubjectPermission{Deny: subscribe},
		}}}
	}
}

// A lossFixture has a node of the user "app" that leads, serves and handles a topic, and a peer
// that waits to take over.
type lossFixture struct {
	node, peer *fabric.Node
	term       *election.Term
	peerLeads  atomic.Bool
	published  atomic.Int64 // messages that node has received on its topic
	warnings   atomic.Int64 // about lost subscriptions
}

var appSubjects = wire.NewSubjects("c", fabric.DefaultEnv, "a")

func newLossFixture(t *testing.T, s *natstest.Server, tune ...func(*fabric.Config)) *lossFixture {
	s.Tune(denySubjects(nil))
	s.Restart()
	f := &lossFixture{peer: join(t, s, "peer")}
	f.node = join(t, s, "a", func(c *fabric.Config) {
		c.NATS = append(c.NATS, nats.UserInfo("app", "p"))
		c.Logger = natstest.OnLog(func(r slog.Record) {
			if strings.Contains(r.Message, "refused a subscription") {
				f.warnings.Add(1)
			}
		})
		for _, tune := range tune {
			tune(c)
		}
	})

	ctx := t.Context()
	echo := func(_ context.Context, m *fabric.Message) ([]byte, error) { return m.Data, nil }
	go f.node.Handle(ctx, 1, echo)
	go f.node.Serve(ctx, "echo", 1, echo)
	go f.node.HandleTopic(ctx, "news", 1, func(context.Context, *fabric.Message) ([]byte, error) {
		f.published.Add(1)
		return nil, nil
	})

	cfg := election.Config{Name: "e"}
	f.term = natstest.Must(natstest.Must(election.New(f.node, cfg))(t).Campaign(ctx))(t)
	go natstest.Must(election.New(f.peer, cfg))(t).Lead(ctx, func(ctx context.Context, _ *election.Term) error {
		f.peerLeads.Store(true)
		<-ctx.Done()
		return nil
	})
	time.Sleep(time.Second)
	return f
}

// whyNotReady returns the body of a failing /readyz, or "".
func whyNotReady(t *testing.T, n *fabric.Node) string {
	w := httptest.NewRecorder()
	probe.Handler(t.Context(), n).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/readyz", nil))
	if w.Code == http.StatusOK {
		return ""
	}
	return w.Body.String()
}

func (f *lossFixture) reconnects() uint64 { return inside.Host(f.node).Messages.Stats().Reconnects }

// checkLeader checks that the peer has taken over, or else that the node has kept its term.
func (f *lossFixture) checkLeader(t *testing.T, wantTakeover bool) {
	t.Helper()
	if ended := f.term.Context().Err() != nil; ended != wantTakeover || f.peerLeads.Load() != wantTakeover {
		t.Errorf("the term has ended: %t, the peer leads: %t; want %t", ended, f.peerLeads.Load(), wantTakeover)
	}
}

// checkWorks checks that the node is ready, and receives all kinds of messages.
func (f *lossFixture) checkWorks(t *testing.T) {
	t.Helper()
	if why := whyNotReady(t, f.node); why != "" {
		t.Fatalf("the node is not ready: %s", why)
	}

	ctx := within(t, time.Second)
	natstest.Must(f.peer.Request(ctx, "a", nil))(t)
	natstest.Must(f.peer.Anycast(ctx, "echo", nil))(t)
	natstest.Check(t, f.peer.Publish(ctx, "news", nil))
	natstest.Eventually(t, "the message on the topic", func() bool { return f.published.Load() > 0 })
}

func TestLostSubscriptionComesBack(t *testing.T) {
	natstest.Long(t)
	for _, c := range []struct {
		name, subject string
		publish       []string
		vital         bool
	}{
		{name: "everything", subject: ">", publish: []string{">"}, vital: true},
		{name: "all subscriptions", subject: ">", vital: true},
		{name: "replies of the server", subject: appSubjects.Inbox() + ".>", vital: true},
		{name: "direct messages", subject: appSubjects.PeerAll(), vital: true},
		{name: "feed", subject: appSubjects.Feed() + ".>"},
		{name: "topic", subject: appSubjects.TopicAll("news")},
		{name: "service", subject: appSubjects.ServiceAll("echo")},
	} {
		for _, borrowed := range []bool{false, true} {
			natstest.RunBubble(t, fmt.Sprintf("%s, borrowed %t", c.name, borrowed), func(t *testing.T, s *natstest.Server) {
				f := newLossFixture(t, s, func(c *fabric.Config) {
					if borrowed {
						c.Conn = s.Connect(append(c.NATS, nats.CustomInboxPrefix(appSubjects.Inbox()))...)
						c.NATS = nil
					}
				})

				s.Reload(denySubjects(c.publish, c.subject))
				time.Sleep(30 * time.Second)
				if why := whyNotReady(t, f.node); !strings.Contains(why, "subscription lost") || f.reconnects() != 0 {
					t.Errorf("while denied: /readyz says %q after %d reconnects, want the loss and none", why, f.reconnects())
				}
				f.checkLeader(t, c.vital)

				s.Reload(denySubjects(nil))
				time.Sleep(10 * time.Second)
				if borrowed {
					if why := whyNotReady(t, f.node); !strings.Contains(why, "reconnect Config.Conn") {
						t.Errorf("/readyz says %q, want the advice to reconnect", why)
					}
					natstest.Check(t, inside.Host(f.node).Messages.ForceReconnect())
					time.Sleep(5 * time.Second)
				}
				f.checkWorks(t)
				f.checkLeader(t, c.vital)
				if f.reconnects() != 1 || f.warnings.Load() != 1 {
					t.Errorf("%d reconnects and %d warnings, want one of each", f.reconnects(), f.warnings.Load())
				}
			})
		}
	}
}

// The node has all three kinds of connection, and a passive node has the same user.
func TestShortLossOfSubscriptionsEndsNoTerm(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		f := newLossFixture(t, s, func(c *fabric.Config) { c.Control = c.NATS })
		js := natstest.Must(f.node.JetStream(t.Context()))(t)
		defer js.Conn().Close()
		natstest.Must(js.AccountInfo(t.Context()))(t)
		passive := join(t, s, "passive", func(c *fabric.Config) {
			c.Passive = true
			c.NATS = append(c.NATS, nats.UserInfo("app", "p"))
		})

		s.Reload(denySubjects(nil, ">"))
		time.Sleep(500 * time.Millisecond)
		if whyNotReady(t, f.node) == "" || whyNotReady(t, passive) == "" {
			t.Error("a node without subscriptions is ready")
		}
		s.Reload(denySubjects(nil))
		time.Sleep(10 * time.Second)

		f.checkWorks(t)
		f.checkLeader(t, false)
		natstest.Must(js.AccountInfo(t.Context()))(t)
		if why := whyNotReady(t, passive); why != "" {
			t.Errorf("the passive node is not ready: %s", why)
		}
	})
}

func TestPartlyRestoredPermissions(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		f := newLossFixture(t, s)
		topic := natstest.Must(f.node.JoinTopic(t.Context(), "secret"))(t)
		s.Reload(denySubjects(nil, ">"))
		time.Sleep(10 * time.Second)

		s.Reload(denySubjects(nil, appSubjects.TopicAll("secret")))
		time.Sleep(time.Minute)
		if why := whyNotReady(t, f.node); !strings.Contains(why, "secret") || f.node.LeaseLeft() == 0 || f.reconnects() != 1 {
			t.Errorf("/readyz says %q after %d reconnects, want only the topic after one", why, f.reconnects())
		}

		topic.Leave()
		time.Sleep(10 * time.Second)
		f.checkWorks(t)
	})
}

// useOperatorMode restarts s with an account whose subscription limit can change while s runs.
func useOperatorMode(t *testing.T, s *natstest.Server) (user nats.Option, setLimit func(int64)) {
	public := func(key nkeys.KeyPair) string { return natstest.Must(key.PublicKey())(t) }
	operator := natstest.Must(nkeys.CreateOperator())(t)
	resolver := &server.MemAccResolver{}
	store := func(c *jwt.AccountClaims) {
		natstest.Check(t, resolver.Store(c.Subject, natstest.Must(c.Encode(operator))(t)))
	}

	system := jwt.NewAccountClaims(public(natstest.Must(nkeys.CreateAccount())(t)))
	store(system)
	accountKey := natstest.Must(nkeys.CreateAccount())(t)
	account := jwt.NewAccountClaims(public(accountKey))
	account.Limits.DiskStorage = jwt.NoLimit
	store(account)
	s.Tune(func(o *server.Options) {
		o.TrustedKeys = []string{public(operator)}
		o.AccountResolver = resolver
		o.SystemAccount = system.Subject
	})
	s.Restart()

	userKey := natstest.Must(nkeys.CreateUser())(t)
	token := natstest.Must(jwt.NewUserClaims(public(userKey)).Encode(accountKey))(t)
	return nats.UserJWTAndSeed(token, string(natstest.Must(userKey.Seed())(t))), func(limit int64) {
		account.Limits.Subs = limit
		store(account)

		// Lowering the limit by a reload would be a data race in nats-server.
		srv := s.Running()
		srv.UpdateAccountClaims(natstest.Must(srv.LookupAccount(account.Subject))(t), account)
	}
}

func TestSubscriptionLimitIsRaisedAgain(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		user, setLimit := useOperatorMode(t, s)
		n := join(t, s, "a", func(c *fabric.Config) { c.NATS = append(c.NATS, user) })
		nc := inside.Host(n).Messages
		time.Sleep(2 * time.Second)

		setLimit(int64(nc.NumSubscriptions() / 2))
		time.Sleep(time.Minute)
		why, reconnects := whyNotReady(t, n), nc.Stats().Reconnects
		if !strings.Contains(why, "max_subscriptions") || n.LeaseLeft() > 0 || reconnects > 10 {
			t.Errorf("/readyz says %q after %d reconnects, want the limit and no lease after at most 10", why, reconnects)
		}

		setLimit(jwt.NoLimit)
		time.Sleep(30 * time.Second)
		if why := whyNotReady(t, n); why != "" {
			t.Errorf("the node is not ready: %s", why)
		}
	})
}

// The watches of the node's terms exceed the limit, which does no harm until it reconnects.
func TestNodeResumesWhenItsSubscriptionsFit(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const limit = 25
		s.Tune(func(o *server.Options) { o.MaxSubs = limit })
		s.Restart()
		n, link := joinLink(t, s, "a")

		var elections, terms atomic.Int32
		for inside.Host(n).Messages.NumSubscriptions() <= limit {
			e := natstest.Must(election.New(n, election.Config{Name: fmt.Sprint("e", elections.Add(1))}))(t)
			go e.Lead(t.Context(), func(ctx context.Context, _ *election.Term) error {
				terms.Add(1)
				defer terms.Add(-1)
				<-ctx.Done()
				return nil
			})
			time.Sleep(time.Second)
		}

		link.Kill()
		time.Sleep(30 * time.Second)
		if got, want := terms.Load(), elections.Load(); got != want {
			t.Errorf("after a reconnect, the node has %d terms, want %d", got, want)
		}
		if why := whyNotReady(t, n); why != "" {
			t.Errorf("the node is not ready: %s", why)
		}
	})
}

func TestHarmlessRefusalsChangeNothing(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.Tune(func(o *server.Options) { o.MaxSubs = 60 })
		f := newLossFixture(t, s, func(c *fabric.Config) { c.Micro = true })
		s.Reload(denySubjects(nil, "$SRV.>", appSubjects.TopicAll("secret")))

		if _, err := f.node.JoinTopic(t.Context(), "secret"); !errors.Is(err, fabric.ErrPermission) {
			t.Errorf("JoinTopic = %v, want ErrPermission", err)
		}
		for i, err := 0, error(nil); err == nil; i++ {
			_, err = f.node.JoinTopic(t.Context(), fmt.Sprint("t", i))
		}
		time.Sleep(time.Minute)

		f.checkWorks(t)
		f.checkLeader(t, false)
		if f.reconnects() != 0 || f.warnings.Load() != 0 {
			t.Errorf("%d reconnects and %d warnings, want none", f.reconnects(), f.warnings.Load())
		}
	})
}
