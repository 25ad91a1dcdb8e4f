package security

import (
	"errors"
	"math"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// largeDeadLetter is too large to be read with STREAM.MSG.GET through a leaf node.
const largeDeadLetter = 900 << 10

// failMail fails the next message of n, which has one attempt, and returns its dead letter as admin reads it.
func failMail(t *testing.T, n, admin *fabric.Node, from fabric.PID) *fabric.DeadLetter {
	t.Helper()
	ctx, parked := natstest.Within(t, nodetest.WaitTimeout), n.Stats().Parked
	m := natstest.Must(n.Receive(ctx))(t)
	if m.From != from || len(m.Data) != largeDeadLetter {
		t.Fatalf("received %d bytes from %s, want %d from %s", len(m.Data), m.From, largeDeadLetter, from)
	}
	natstest.Check(t, m.Done(ctx, errors.New("no")))
	natstest.Eventually(t, "a dead letter", func() bool { return n.Stats().Parked > parked })
	for d, err := range admin.DeadLetters(ctx) {
		natstest.Check(t, err)
		return d
	}
	t.Fatal("there is no dead letter")
	return nil
}

func oneMailAttempt(c *fabric.Config) { c.Mailbox.On, c.Mailbox.Attempts = true, 1 }

// The printed permissions let an admin read, retry and purge dead letters, in each layout.
func TestAdminManagesDeadLetters(t *testing.T) {
	natstest.Slow(t)
	forEachLayout(t, func(t *testing.T, r *nodetest.SecuredFabric) {
		createMailStreams(r)
		c1, m1, root := r.Join("c1"), r.Join("m1", oneMailAttempt), r.Join("root")
		ctx := natstest.Within(t, nodetest.WaitTimeout)
		natstest.Check(t, c1.SendMsg(ctx, &fabric.Message{To: "m1", Mode: fabric.Durable, Data: make([]byte, largeDeadLetter)}))
		natstest.Check(t, root.RetryDeadLetter(ctx, failMail(t, m1, root, "c1")))
		d := failMail(t, m1, root, "c1")
		natstest.Check(t, root.PurgeDeadLetters(ctx, math.MaxUint64))
		if _, err := root.DeadLetter(ctx, d.Seq); !errors.Is(err, fabric.ErrNoDeadLetter) {
			t.Errorf("after the purge: %v, want ErrNoDeadLetter", err)
		}
		nodetest.CheckNoViolations(t, r.Server)
	})
}

// An admin that may create no consumer reads large dead letters, and learns why a retry fails.
func TestRestrictedAdminReadsDeadLetters(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	s := natstest.Start(t, func(o *server.Options) {
		denied := &server.SubjectPermission{Deny: []string{"$JS.API.CONSUMER.*.fab_t_production_dead.>", "fab.t.production.d.*.m1"}}
		o.Users = []*server.User{{Username: "m1", Password: "p"}, {Username: "root", Password: "p", Permissions: &server.Permissions{Publish: denied}}}
	})
	as := func(user string) func(*fabric.Config) {
		return func(c *fabric.Config) { c.NATS = []nats.Option{nats.UserInfo(user, "p")} }
	}
	m1, root := nodetest.Join(t, s.URL(), "m1", as("m1"), oneMailAttempt), nodetest.Join(t, s.URL(), "root", as("root"))
	natstest.Check(t, m1.SendMsg(natstest.Within(t, nodetest.WaitTimeout), &fabric.Message{To: "m1", Mode: fabric.Durable, Data: make([]byte, largeDeadLetter)}))
	d := failMail(t, m1, root, "m1")
	if err := root.RetryDeadLetter(natstest.Within(t, 5*time.Second), d); !errors.Is(err, fabric.ErrPermission) {
		t.Errorf("RetryDeadLetter: %v, want ErrPermission", err)
	}
}
