package fabric_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const stallSize = 5 << 20

// sendFirstParts has a send a large message to b, of which only the first parts come, and returns
// what becomes of it.
func sendFirstParts(t *testing.T, ctx context.Context, a, b *fabric.Node, la *natstest.Link, mode fabric.Mode) <-chan error {
	t.Helper()
	la.CutReplies() // a has the first grant and hears of no other
	outcome := natstest.Go(func() error {
		return a.SendMsg(ctx, &fabric.Message{To: b.PID(), Mode: mode, Data: make([]byte, stallSize)})
	})
	natstest.Eventually(t, "the first parts", func() bool { return b.Stats().Assembling == stallSize })
	la.Cut()
	return outcome
}

func isFree(b *fabric.Node) bool { return b.Stats().Assembling == 0 }

// TestLargeStalls: a sender is cut off in the middle of a large message, for longer than the parts are
// kept. The receiver frees the memory, and the sender learns that the message may be lost. Its later
// messages arrive.
func TestLargeStalls(t *testing.T) {
	natstest.Medium(t)
	for _, mode := range []fabric.Mode{fabric.Reliable, fabric.Acked} {
		natstest.RunBubble(t, mode.String(), func(t *testing.T, s *natstest.Server) {
			a, la, b := writerAndReader(t, s)
			ctx := within(t, 4*time.Minute)
			outcome := sendFirstParts(t, ctx, a, b, la, mode)
			began := time.Now()
			for !isFree(b) && time.Since(began) < time.Minute {
				time.Sleep(time.Second)
			}
			if got := time.Since(began); got < 30*time.Second || got > 40*time.Second {
				t.Errorf("the memory was given back after %v, want 30 to 40 s", got)
			}
			la.Heal()
			err := <-outcome
			if err == nil && mode == fabric.Reliable { // it was all on its way
				err = a.Flush(ctx)
			}
			if !errors.Is(err, fabric.ErrUnknownOutcome) {
				t.Errorf("the send: %v, want ErrUnknownOutcome", err)
			}
			want := bytes.Repeat([]byte("x"), stallSize)
			mustSendMsg(t, ctx, a, &fabric.Message{To: "b", Mode: mode, Data: want})
			if m, err := b.Receive(ctx); err != nil || !bytes.Equal(m.Data, want) {
				t.Errorf("the next message did not come: %v", err)
			}
			synctest.Wait()
			if !isFree(b) {
				t.Errorf("%d bytes are kept", b.Stats().Assembling)
			}
		})
	}
}

// TestLargeCutOff: a shorter time does no harm.
func TestLargeCutOff(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la, b := writerAndReader(t, s)
		ctx := within(t, 4*time.Minute)
		outcome := sendFirstParts(t, ctx, a, b, la, fabric.Reliable)
		time.Sleep(20 * time.Second)
		la.Heal()
		natstest.Check(t, errors.Join(<-outcome, a.Flush(ctx)))
		if m, err := b.Receive(ctx); err != nil || len(m.Data) != stallSize {
			t.Errorf("the message did not come: %v", err)
		}
	})
}

// TestLargeSenderFails: when the sender is known to be gone, the memory is given back
// sooner.
func TestLargeSenderFails(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		brief := leaseOf(time.Second)
		b := join(t, s, "b", brief)
		a, la := joinLink(t, s, "a", brief)
		await(t, b, "a", "b")
		ctx := within(t, time.Minute)
		sendFirstParts(t, ctx, a, b, la, fabric.Reliable)
		began := time.Now()
		await(t, b, "b")
		for !isFree(b) && time.Since(began) < time.Minute {
			time.Sleep(100 * time.Millisecond)
		}
		if got := time.Since(began); got > 12*time.Second {
			t.Errorf("the memory was given back after %v, want at most 12 s", got)
		}
		// The links of others are not touched.
		c := join(t, s, "c", brief)
		await(t, c, "b", "c")
		for i := range 3 {
			mustSendMsg(t, ctx, c, &fabric.Message{To: "b", Mode: fabric.Reliable, Data: fmt.Append(nil, i)})
			if m, err := b.Receive(ctx); err != nil || string(m.Data) != fmt.Sprint(i) {
				t.Errorf("message %d: %v", i, err)
			}
			time.Sleep(15 * time.Second)
		}
	})
}

// TestLargeGivenUpWithoutRoom: the memory of a message that its sender gave up when it had no room
// to say so is given back although other messages go on coming.
func TestLargeGivenUpWithoutRoom(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := join(t, s, "b", smallInbox, longLease)
		a, la := joinLink(t, s, "a", longLease)
		await(t, a, "a", "b")
		send := func(ctx context.Context, size int) error {
			return a.SendMsg(ctx, &fabric.Message{To: "b", Mode: fabric.Reliable, Data: make([]byte, size)})
		}
		ctx := within(t, 10*time.Minute)
		for range window - 1 {
			natstest.Check(t, send(ctx, 1))
		}
		la.CutReplies() // the first part comes, and no room for the second
		if err := send(within(t, time.Second), stallSize); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the large message: %v", err)
		}
		if isFree(b) {
			t.Error("no part has come")
		}
		la.Heal()
		for range window + 10 {
			natstest.Check(t, send(ctx, 1))
			receiveMail(t, b)
			time.Sleep(100 * time.Millisecond)
		}
		if !isFree(b) {
			t.Errorf("%d bytes are kept", b.Stats().Assembling)
		}
	})
}

// TestLargeRequestIsBounded checks that a large request or Acked message without a deadline does not wait
// indefinitely for a receiver that has no memory for it.
func TestLargeRequestIsBounded(t *testing.T) {
	natstest.Long(t)
	const size = 8 << 20 // more than a widened window
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Inbox.Bytes = 2 * size })
		mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", Mode: fabric.Reliable, Data: make([]byte, size+1)})
		mustFlush(t, t.Context(), a)
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Minute, cancel)
		for name, ask := range map[string]func() error{
			"Request": func() error { _, err := a.Request(ctx, b.PID(), make([]byte, size)); return err },
			"Acked": func() error {
				return a.SendMsg(ctx, &fabric.Message{To: b.PID(), Mode: fabric.Acked, Data: make([]byte, size)})
			},
		} {
			if err := ask(); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("%s: %v, want DeadlineExceeded", name, err)
			}
		}
		if m, err := b.Receive(t.Context()); err != nil || len(m.Data) != size+1 {
			t.Errorf("the first message: %v", err)
		}
		if _, err := b.Receive(within(t, time.Minute)); err == nil {
			t.Error("what was given up arrived")
		}
	})
}

// TestLargeBufferMayBeReusedAfterSend: a large message is sent from the memory of its sender, who may
// change it as soon as SendMsg has returned, and even if that failed: what was lost on the way
// is sent again as it was.
func TestLargeBufferMayBeReusedAfterSend(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, link := joinLink(t, s, "a", leaseOf(time.Minute))
		b := join(t, s, "b", leaseOf(time.Minute))
		await(t, a, "a", "b")
		rnd := rand.NewChaCha8([32]byte{})
		for i := range 10 {
			data := make([]byte, 3<<20) // fits into the window, once that is known
			rnd.Read(data)
			want := bytes.Clone(data)
			synctest.Wait() // the sender has been told what the receiver took
			if i > 0 {
				link.Cut()
			}
			sent := natstest.Go(func() error {
				err := a.SendMsg(within(t, time.Minute), &fabric.Message{To: "b", Mode: fabric.Reliable, Data: data})
				clear(data)
				return err
			})
			if i > 0 {
				time.Sleep(time.Second)
				link.Kill()
				natstest.Check(t, <-sent)
				link.Heal()
			}
			m := receiveMail(t, b)
			if !bytes.Equal(m.Data, want) {
				t.Fatalf("message %d is not what was sent", i)
			}
		}
		if st := b.Stats(); st.Invalid != 0 {
			t.Errorf("%+v", st)
		}
	})
}
