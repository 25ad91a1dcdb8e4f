package fabric_test

import (
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The holder reconnects while a second process waits for its PID, and so is the only subscriber.
func TestProcessThatWaitsForAPIDAcknowledgesNothing(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		b, link := joinLink(t, s, "b")
		second := natstest.Go(func() error {
			_, err := fabric.Join(t.Context(), fabric.Config{Cluster: "c", PID: "b", NATS: s.Link().Options()})
			return err
		})
		time.Sleep(500 * time.Millisecond)

		link.Sever()
		mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", Mode: fabric.Reliable})
		err := a.SendMsg(within(t, time.Second), &fabric.Message{To: "b", Mode: fabric.Acked})
		if !errors.Is(err, fabric.ErrUnknownOutcome) {
			t.Errorf("an Acked message returned %v, want ErrUnknownOutcome", err)
		}
		link.Heal()

		if err := natstest.Await(t, "the second Join", second); !errors.Is(err, fabric.ErrPIDInUse) {
			t.Fatalf("the second Join returned %v, want ErrPIDInUse", err)
		}
		if _, err := b.Receive(within(t, 5*time.Second)); err != nil {
			t.Errorf("the holder has not received the Reliable message: %v", err)
		}
	})
}

// After a crash, senders need not wait until the successor has the PID.
func TestFailedJoinLogsAcknowledgedMessages(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		_, link := joinLink(t, s, "b")
		link.Sever()

		var warned atomic.Bool
		logger := natstest.OnLog(func(r slog.Record) {
			if r.Level == slog.LevelWarn && strings.Contains(r.Message, "messages that have arrived") {
				warned.Store(true)
				if a.SendMsg(within(t, time.Second), &fabric.Message{To: "b", Mode: fabric.Acked}) == nil {
					t.Error("the successor has acknowledged a message after it counted them")
				}
			}
		})
		ctx := within(t, time.Second)
		successor := natstest.Go(func() error {
			_, err := fabric.Join(ctx, fabric.Config{Cluster: "c", PID: "b", NATS: s.Link().Options(), Logger: logger})
			return err
		})
		time.Sleep(500 * time.Millisecond)
		mustSendMsg(t, ctx, a, &fabric.Message{To: "b", Mode: fabric.Acked})

		if natstest.Await(t, "the successor's Join", successor) == nil {
			t.Fatal("the successor has joined within the old lease")
		}
		if !warned.Load() {
			t.Error("the failed Join has not logged the message")
		}
	})
}

// The server still has the connection of a holder whose machine has failed.
func TestSuccessorOfASilentHolderAcknowledges(t *testing.T) {
	natstest.Medium(t)
	for _, mode := range []fabric.Mode{fabric.Acked, fabric.Reliable} {
		natstest.RunBubble(t, mode.String(), func(t *testing.T, s *natstest.Server) {
			a := join(t, s, "a")
			_, link := joinLink(t, s, "b")
			link.Cut()
			sent := natstest.Go(func() error {
				time.Sleep(500 * time.Millisecond)
				ctx := within(t, time.Second)
				return errors.Join(a.SendMsg(ctx, &fabric.Message{To: "b", Mode: mode}), a.Flush(ctx))
			})

			successor := join(t, s, "b")
			natstest.Check(t, natstest.Await(t, "the sender", sent))
			natstest.Must(successor.Receive(within(t, time.Second)))(t)
		})
	}
}

// A fault of its own connection may hide the holder's reply, so the second process asks again.
func TestHolderIsAskedAgainAfterAnOwnFault(t *testing.T) {
	natstest.Medium(t)
	for _, tt := range []struct {
		name     string
		fault    func(*natstest.Link)
		duration time.Duration
	}{
		{name: "reconnect", fault: (*natstest.Link).Sever},
		{name: "outage", fault: (*natstest.Link).Sever, duration: 3 * time.Second},
		{name: "stall", fault: (*natstest.Link).Cut, duration: 1700 * time.Millisecond},
	} {
		for holder, responds := range map[string]bool{"live holder": true, "dead holder": false} {
			natstest.RunBubble(t, tt.name+", "+holder, func(t *testing.T, s *natstest.Server) {
				longLease := func(c *fabric.Config) { c.Lease = 15 * time.Second }
				a := join(t, s, "a", longLease)
				_, holderLink := joinLink(t, s, "b", longLease)
				holderLink.Cut()
				link, ctx := s.Link(), within(t, 10*time.Second)
				second := natstest.Go(func() error {
					_, err := fabric.Join(ctx, fabric.Config{Cluster: "c", PID: "b", NATS: link.Options()})
					return err
				})

				time.Sleep(500 * time.Millisecond)
				tt.fault(link)
				if responds {
					holderLink.Heal()
				}
				time.Sleep(tt.duration + 10*time.Millisecond)
				link.Heal()
				time.Sleep(2500 * time.Millisecond)

				holderLink.Cut() // so that only the second process can acknowledge
				err := a.SendMsg(within(t, time.Second), &fabric.Message{To: "b", Mode: fabric.Acked})
				if acknowledged := err == nil; acknowledged == responds {
					t.Errorf("SendMsg returned %v, want an acknowledgement: %t", err, !responds)
				}
				_ = natstest.Await(t, "the second Join", second)
			})
		}
	}
}
