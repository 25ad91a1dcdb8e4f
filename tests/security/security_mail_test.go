package security

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/internal/ops/permission"
)

func withMailbox(c *fabric.Config) { c.Mailbox.On, c.Mailbox.Backoff = true, 10*time.Millisecond }

// createMailStreams makes an admin create the bucket, the mail streams and the mailbox of m1.
func createMailStreams(r *nodetest.SecuredFabric) {
	r.T.Helper()
	r.CreateBucket()
	natstest.Check(r.T, fabric.CreateMailboxes(natstest.Within(r.T, nodetest.WaitTimeout), r.ConfigAs("root"), "m1"))
}

// TestMailSuffices checks in each layout that the permissions of each role are enough for durable messages.
// Every process can send them. A member receives both waiting and new messages, acknowledges them, and
// stores dead letters for those that fail. The server must refuse nothing.
func TestMailSuffices(t *testing.T) {
	natstest.Slow(t)
	forEachLayout(t, func(t *testing.T, r *nodetest.SecuredFabric) {
		createMailStreams(r)
		c1, o1 := r.Join("c1"), r.Join("o1")
		ctx := natstest.Within(t, nodetest.WaitTimeout)
		const each = 150 // more than one request fetches
		post := func(from *fabric.Node, text string) {
			if err := from.SendMsg(ctx, &fabric.Message{To: "m1", Mode: fabric.Durable, Type: "Note", Data: []byte(text)}); err != nil {
				t.Fatalf("%s to m1: %v", from.PID(), err)
			}
		}
		for i := range each {
			post(c1, fmt.Sprint("c1-", i))
			post(o1, fmt.Sprint("o1-", i))
		}
		m1 := r.Join("m1", withMailbox)
		for next := map[fabric.PID]int{}; next["c1"] < each || next["o1"] < each; {
			m, err := m1.Receive(ctx)
			if err != nil {
				t.Fatalf("%v; received %v", err, next)
			}
			if want := fmt.Sprint(m.From, "-", next[m.From]); string(m.Data) != want || m.Type != "Note" || m.Mode != fabric.Durable {
				t.Errorf("received %q of type %q, want %s", m.Data, m.Type, want)
			}
			next[m.From]++
			natstest.Check(t, m.Done(ctx, nil))
		}
		post(c1, "poison")
		for attempt := 1; attempt <= fabric.DefaultMailAttempts; attempt++ {
			m, err := m1.Receive(ctx)
			if err != nil || string(m.Data) != "poison" || m.Attempt() != attempt {
				t.Fatalf("attempt %d: %v, %v", attempt, m, err)
			}
			natstest.Check(t, m.Done(ctx, fmt.Errorf("not today")))
		}
		natstest.Eventually(t, "a dead letter", func() bool { return m1.Stats().Parked > 0 })
		nodetest.Leave(t, m1)
		post(o1, "later")
		m1 = r.Join("m1", withMailbox)
		m, err := m1.Receive(ctx)
		if err != nil || string(m.Data) != "later" || m.From != "o1" {
			t.Fatalf("after a restart: %v, %v", m, err)
		}
		natstest.Check(t, m.Done(ctx, nil))
		// Making what is there changes nothing; who is no admin may not.
		natstest.Check(t, fabric.CreateMailboxes(ctx, r.ConfigAs("root"), "m1", "c1"))
		root, dead := r.Join("root"), 0
		for d, err := range root.DeadLetters(ctx) {
			if err != nil || d.Message.From != "c1" || d.Reason != "not today" || string(d.Message.Data) != "poison" {
				t.Errorf("dead letter %+v, %v", d, err)
			}
			dead++
		}
		if dead != 1 {
			t.Errorf("%d dead letters, want 1", dead)
		}
		nodetest.CheckNoViolations(t, r.Server)
		if err := fabric.CreateMailboxes(ctx, r.ConfigAs("mallory"), "m2"); !errors.Is(err, fabric.ErrPermission) {
			t.Errorf("CreateMailboxes as a member = %v, want ErrPermission", err)
		}
		if err := nodetest.TryJoin(ctx, r.ConfigAs("m2", withMailbox)); !errors.Is(err, fabric.ErrNoMail) {
			t.Errorf("Join with a mailbox that nobody made = %v, want ErrNoMail", err)
		}
	})
}

// TestMailForgedThroughReplySubject directs a JetStream reply at a mailbox. In the account that has the streams, the reply is
// stored but delivered to nobody. With an account for each process, it is not stored. A real message must
// still arrive.
func TestMailForgedThroughReplySubject(t *testing.T) {
	natstest.Slow(t)
	forEachLayout(t, func(t *testing.T, r *nodetest.SecuredFabric) {
		createMailStreams(r)
		c1, m1 := r.Join("c1"), r.Join("m1", withMailbox)
		mallory := newAttacker(r, "mallory")
		for question, data := range allowedRequests {
			m := nats.NewMsg(abbreviations.Replace(question))
			m.Reply, m.Data = "fab.t.production.d.m1.c1", []byte(data)
			natstest.Check(t, mallory.ctl.PublishMsg(m))
		}
		natstest.Flush(t, mallory.ctl)
		ctx := natstest.Within(t, nodetest.WaitTimeout)
		nodetest.CheckMailDelivery(t, c1, m1)
		none, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if m, err := m1.Receive(none); err == nil {
			t.Errorf("received %q from %s", m.Data, m.From)
		}
		// If mallory publishes a message as itself, without an id, the message becomes a dead letter in
		// each layout.
		root, isolated := r.Join("root"), r.Layout == permission.Isolated
		var dead map[fabric.PID]int
		for dead["mallory"] == 0 || !isolated && dead["c1"] == 0 {
			dead = map[fabric.PID]int{}
			for d, err := range root.DeadLetters(ctx) {
				natstest.Check(t, err)
				dead[d.Message.From]++
			}
		}
		if isolated != (dead["c1"] == 0) || dead["mallory"] != 1 {
			t.Errorf("dead letters by sender: %v", dead)
		}
		nodetest.CheckNoViolations(t, r.Server)
	})
}

// TestAcknowledgementsOfServer214: servers from 2.14 on can be told to expect acknowledgements at
// subjects of another form, and will do so by themselves. The printed permissions allow both.
func TestAcknowledgementsOfServer214(t *testing.T) {
	forEachLayout(t, func(t *testing.T, r *nodetest.SecuredFabric) {
		createMailStreams(r)
		c1 := r.Join("c1")
		nodetest.CheckMailDelivery(t, c1, r.Join("m1", withMailbox))
		natstest.Eventually(t, "the server to take the acknowledgement", func() bool {
			waiting := natstest.Must(c1.Mail(t.Context()))(t)
			return len(waiting) == 0 || waiting[0].Waiting == 0
		})
		nodetest.CheckNoViolations(t, r.Server)
	}, func(o *server.Options) { o.FeatureFlags = map[string]bool{server.FeatureFlagJsAckFormatV2: true} })
}
