package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A node on a leaf without JetStream is a member of the fabric in the domain that it names. The hub keeps its mail.
func TestMailThroughADomain(t *testing.T) {
	hub, leaf := hubAndLeaf(t)
	atHub := joinAt(t, fabric.Config{PID: "a", URL: hub.ClientURL()})
	atLeaf := joinAt(t, fabric.Config{PID: "b", URL: leaf.ClientURL(), Domain: "hub"})
	await(t, atHub, "a", "b")
	await(t, atLeaf, "a", "b")
	mustSend(t, t.Context(), atHub, "b", []byte("down"))
	if m := receiveMail(t, atLeaf); string(m.Data) != "down" {
		t.Errorf("the leaf received %q, want down", m.Data)
	}
	mustSendMail(t, atHub, "c", "from the hub")
	mustSendMail(t, atLeaf, "c", "from the leaf")
	c := joinAt(t, fabric.Config{PID: "c", URL: leaf.ClientURL(), Domain: "hub", Mailbox: fabric.Mailbox{On: true, Attempts: 1}})
	expectMail(t, c, "from the hub", "from the leaf")
	mustSendMail(t, atLeaf, fabric.Everyone, "bad")
	done(t, receiveMail(t, c), errors.New("no"))
	if dead := awaitDeadLetters(t, atHub, 1); len(dead) != 1 || dead[0].Reason != "no" {
		t.Errorf("dead letters %+v", dead)
	}
	leave(t, c)
}

// A user who may not do what mail needs learns which subject to allow.
func TestMailPermissions(t *testing.T) {
	users := map[string]string{
		"all":      "nothing",
		"info":     "$JS.API.STREAM.INFO.fab_c_production_mail",
		"create":   "$JS.API.STREAM.CREATE.fab_c_production_mail",
		"consumer": "$JS.API.CONSUMER.CREATE.fab_c_production_mail.mb-b.fab.c.production.d.b.*",
		"names":    "$JS.API.CONSUMER.NAMES.fab_c_production_mail",
		"publish":  "fab.c.production.d.x.*",
	}
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.Tune(func(o *server.Options) {
			for name, subject := range users {
				o.Users = append(o.Users, &server.User{Username: name, Password: "p", Permissions: &server.Permissions{
					Publish: &server.SubjectPermission{Deny: []string{subject}},
				}})
			}
		})
		s.Restart()
		as := func(user string) func(*fabric.Config) {
			return func(c *fabric.Config) { c.NATS = append(c.NATS, nats.UserInfo(user, "p")) }
		}
		refused := func(user string, err error) {
			t.Helper()
			e, ok := errors.AsType[*fabric.PermissionError](err)
			if !ok || e.Op != "publish" || e.Subject != strings.Replace(users[user], "x.*", "x."+user, 1) {
				t.Errorf("%s: %v, want a PermissionError for %s", user, err, users[user])
			}
		}
		for _, user := range []string{"create", "info"} { // there are no streams yet
			refused(user, sendMail(t.Context(), join(t, s, user, as(user)), "x", ""))
		}
		all := join(t, s, "all", as("all"), mailbox)
		mustSendMail(t, all, "all", "1")
		expectMail(t, all, "1")
		late := join(t, s, "late", as("create"))
		mustSendMail(t, late, "all", "1")
		expectMail(t, all, "1")
		js := natstest.JetStream(t, s.Connect(nats.UserInfo("all", "p")))
		natstest.DeleteStream(t, js, "fab_c_production_mail")
		refused("create", sendMail(t.Context(), late, "all", ""))
		mustSendMail(t, all, "all", "1")
		expectMail(t, all, "1")
		cfg := fabric.Config{Cluster: "c", PID: "b", NATS: s.Link().Options(), Mailbox: fabric.Mailbox{On: true}}
		as("consumer")(&cfg)
		_, err := fabric.Join(t.Context(), cfg)
		refused("consumer", err)
		for user, to := range map[string]fabric.PID{"names": fabric.Everyone, "publish": "x"} {
			n := join(t, s, user, as(user))
			mustSendMail(t, n, "all", "2")
			expectMail(t, all, "2")
			refused(user, sendMail(t.Context(), n, to, ""))
		}
	})
}

// Where there is little storage, Bytes says how much of it the mail may take.
func TestMailInLittleStorage(t *testing.T) {
	t.Parallel()
	s := natstest.Start(t, func(o *server.Options) { o.JetStreamMaxStore = 32 << 20 })
	a := joinAt(t, fabric.Config{PID: "a", URL: s.URL(), Mailbox: fabric.Mailbox{On: true, Bytes: 8 << 20}})
	mustSendMail(t, a, "a", "1")
	expectMail(t, a, "1")
}

// A mailbox that may not fetch, acknowledge or park says which subject to allow: it would
// stay empty, or never become so, without a word.
func TestMailboxPermissions(t *testing.T) {
	t.Parallel()
	for _, denied := range []string{"$JS.API.CONSUMER.MSG.NEXT.", "$JS.ACK.", "fab.c.production.dead."} {
		t.Run(denied, func(t *testing.T) {
			t.Parallel()
			s := natstest.Start(t, func(o *server.Options) {
				o.Users = []*server.User{{Username: "b", Password: "p", Permissions: &server.Permissions{
					Publish: &server.SubjectPermission{Deny: []string{denied + ">"}},
				}}}
			})
			warned := make(chan string, 1)
			b, err := fabric.Join(t.Context(), fabric.Config{
				Cluster: "c", PID: "b", URL: s.URL(), NATS: []nats.Option{nats.UserInfo("b", "p")},
				Mailbox: fabric.Mailbox{On: true, Attempts: 1},
				Logger:  linesWith(warned, "lacks a permission", denied),
			})
			if e, ok := errors.AsType[*fabric.PermissionError](err); ok && strings.HasPrefix(e.Subject, denied) {
				return // the server was quick to say so
			}
			natstest.Check(t, err)
			defer leave(t, b)
			mustSendMail(t, b, "b", "1")
			if denied != "$JS.API.CONSUMER.MSG.NEXT." {
				done(t, receiveMail(t, b), errors.New("no"))
			}
			natstest.Await(t, "a warning that names the subject", warned)
		})
	}
}

// A mailbox that is open learns of a limit that the server gets later, and says why it opens again.
func TestMailAfterNewLimit(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		told := make(chan string, 100)
		a := join(t, s, "a", mailbox, func(c *fabric.Config) { c.Logger = linesWith(told, "WARN", "MaxRequestBatch of 100") })
		s.Tune(func(o *server.Options) { o.JetStreamLimits.MaxRequestBatch = 100 })
		s.Restart()
		time.Sleep(10 * time.Second)
		mustSendMail(t, a, "a", "1")
		expectMail(t, a, "1")
		if len(told) == 0 {
			t.Error("the log does not name the limit")
		}
	})
}

// A server that has the name of a cluster may still be alone.
func TestMailboxesBeforeFirstJoin(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.Tune(func(o *server.Options) { o.Cluster.Name = "C1" })
		s.Restart()
		natstest.Check(t, fabric.CreateMailboxes(within(t, time.Minute), fabric.Config{Cluster: "c", NATS: s.Link().Options()}, "a"))
	})
}

// A server can limit what streams and mailboxes ask for. Durable messages go by its limits.
func TestMailWithinServerLimits(t *testing.T) {
	for name, limits := range map[string]server.JSLimitOpts{
		"max_request_batch": {MaxRequestBatch: 100},
		"max_ack_pending":   {MaxAckPending: 100},
		"duplicate_window":  {Duplicates: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := natstest.Start(t, func(o *server.Options) { o.JetStreamLimits = limits })
			a := joinAt(t, fabric.Config{PID: "a", URL: s.URL(), Mailbox: fabric.Mailbox{On: true}})
			for range 3 {
				mustSendMail(t, a, "a", "1")
				expectMail(t, a, "1")
			}
		})
	}
}

// Large messages cross a link of 4 Mbit/s once each, also if that takes longer than callers without a deadline wait for
// a silent server. Their sender keeps its lease.
func TestMailOnSlowNetwork(t *testing.T) {
	natstest.Medium(t)
	const count, size, rate = 10, 900_000, 500_000
	for _, shared := range []bool{false, true} {
		natstest.RunBubble(t, fmt.Sprint("shared connection=", shared), func(t *testing.T, s *natstest.Server) {
			link := s.Link()
			link.Rate(rate)
			a := join(t, s, "a", func(c *fabric.Config) {
				c.NATS = link.Options()
				if shared { // the renewals of the lease then queue behind the messages
					c.NATS = nil
					c.Conn = s.Connect(nats.InProcessServer(link))
				}
			})
			mustSendMail(t, a, "nobody", "makes the stream")
			before, _ := inside.Host(a).Session.State()
			began := time.Now()
			var wg sync.WaitGroup
			for i := range count {
				ctx := []context.Context{t.Context(), within(t, time.Minute)}[i%2]
				wg.Go(func() {
					if err := sendMail(ctx, a, "b", string(make([]byte, size))); err != nil {
						t.Error(err)
					}
				})
			}
			wg.Wait()
			if took, once := time.Since(began), count*size*time.Second/rate; took > once+time.Second {
				t.Errorf("it took %v, want little more than %v", took, once)
			}
			if n := waitingMail(t, a, "b"); n != count {
				t.Errorf("%d messages are stored, want %d", n, count)
			}
			if before.Hold.TimeLeft() <= 0 {
				t.Error("the sender has lost its lease")
			}
		})
	}
}

// A mailbox behind such a link gets each message once, and its process keeps its lease. That holds for the messages that
// it takes over from the process before, too.
func TestMailboxOnSlowNetwork(t *testing.T) {
	natstest.Medium(t)
	const count, size, rate = 10, 900_000, 500_000
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, first := join(t, s, "a"), join(t, s, "b", mailbox)
		mustSendMail(t, a, "b", string(make([]byte, size)))
		receiveMail(t, first)
		leave(t, first)
		for range count - 1 {
			mustSendMail(t, a, "b", string(make([]byte, size)))
		}
		time.Sleep(time.Second)
		link := s.Link()
		link.Rate(rate)
		b := join(t, s, "b", mailbox, func(c *fabric.Config) { c.NATS = link.Options() })
		before, _ := inside.Host(b).Session.State()
		began := time.Now()
		for i := range count {
			m := receiveMail(t, b)
			if m.Attempt() > 1 && i > 0 || m.Attempt() > 2 {
				t.Errorf("message %d has attempt %d", i, m.Attempt())
			}
			done(t, m, nil)
		}
		if took, once := time.Since(began), count*size*time.Second/rate; took > once+time.Second {
			t.Errorf("it took %v, want little more than %v", took, once)
		}
		expectNoMessage(t, b, 10*time.Second)
		if before.Hold.TimeLeft() <= 0 || b.Stats().Repeated > 0 {
			t.Errorf("the lease has %v left, and %d messages came twice", before.Hold.TimeLeft(), b.Stats().Repeated)
		}
	})
}
