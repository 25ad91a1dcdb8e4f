package fabric_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestMailboxesOfMany: there can be more than 1000 mailboxes, also in a stream that an older version made. The next
// process with a new name can join and receive.
func TestMailboxesOfMany(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		cfg := fabric.Config{Cluster: "c", NATS: s.Link().Options()}
		ctx := within(t, time.Hour)
		var pids []fabric.PID
		for i := range 1001 {
			pids = append(pids, fabric.PID(fmt.Sprint("pod-", i)))
		}
		natstest.Check(t, fabric.CreateMailboxes(ctx, cfg, pids...))
		js, old := mailStream(t, s)
		old.MaxConsumers = -1
		natstest.UpdateStream(t, js, old)
		if err := fabric.CreateMailboxes(ctx, cfg, "one-more"); err == nil {
			t.Error("the server takes any number where none is stated: Repair need not state one")
		} else if !strings.Contains(err.Error(), "fabric-node repair") {
			t.Errorf("the error does not say what to do: %v", err)
		}
		a := join(t, s, "a") // has the bucket made
		for _, dry := range []bool{true, false} {
			if changes, err := fabric.Repair(ctx, cfg, 0, dry); err != nil || len(changes) != 1 {
				t.Errorf("Repair (dry %v) = %v, %v, want one change", dry, changes, err)
			}
		}
		b := join(t, s, "one-more", mailbox)
		mustPost(t, a, "one-more", "x")
		expectMail(t, b, "x")
	})
}

// TestRemoveMailboxes: a mailbox goes with what waits in it, but not while its process is up.
func TestRemoveMailboxes(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		b := join(t, s, "b", mailbox)
		ctx := within(t, time.Hour)
		time.Sleep(time.Second)
		cfg := fabric.Config{Cluster: "c", NATS: s.Link().Options()}
		if err := fabric.RemoveMailboxes(ctx, cfg, "nobody", "b"); !errors.Is(err, fabric.ErrPIDInUse) {
			t.Errorf("the mailbox of a process that is up: %v, want ErrPIDInUse", err)
		}
		leave(t, b)
		mustSendMsg(t, ctx, a, &fabric.Message{To: "b", Mode: fabric.Durable})
		time.Sleep(time.Minute) // until the server has forgotten who asked last
		natstest.Check(t, fabric.RemoveMailboxes(ctx, cfg, "b"))
		if counts, err := a.Mail(ctx); err != nil || len(counts) != 0 {
			t.Errorf("left are %v, %v", counts, err)
		}
	})
}

// TestMailboxEnds: a mailbox can end with its process, whether that leaves or crashes.
func TestMailboxEnds(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		ctx := within(t, time.Hour)
		ends := func(c *fabric.Config) { c.Mailbox = fabric.Mailbox{On: true, Ends: true} }
		boxes := func() int { return len(natstest.Must(a.Mail(ctx))(t)) }
		b := join(t, s, "", ends)
		_, link := joinLink(t, s, "c", ends)
		mustSendMsg(t, ctx, a, &fabric.Message{To: b.PID(), Mode: fabric.Durable})
		done(t, next(t, b), nil)
		if n := boxes(); n != 2 {
			t.Errorf("%d mailboxes, want 2", n)
		}
		leave(t, b)
		if n := boxes(); n != 1 {
			t.Errorf("%d mailboxes after one has left, want 1", n)
		}
		link.Cut()
		time.Sleep(10 * time.Minute)
		if n := boxes(); n != 0 {
			t.Errorf("%d mailboxes after the other was cut off, want none", n)
		}
		link.Heal()
		time.Sleep(time.Minute)
		if n := boxes(); n != 1 {
			t.Errorf("%d mailboxes when it is back, want 1", n)
		}
	})
}
