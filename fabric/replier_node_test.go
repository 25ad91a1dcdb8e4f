package fabric_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// severBriefly disconnects a node for as long as the restart of its server might.
func severBriefly(link *natstest.Link) {
	link.Sever()
	time.AfterFunc(300*time.Millisecond, link.Heal)
	time.Sleep(10 * time.Millisecond) // until the node has noticed
}

func TestReplyOfAHandlerWaitsForAReconnect(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, link, b := joinTwo(t, s)
		go a.Handle(t.Context(), 1, func(context.Context, *fabric.Message) ([]byte, error) {
			severBriefly(link)
			return nil, nil
		})

		if _, err := b.Request(t.Context(), "a", nil); err != nil {
			t.Errorf("Request = %v, want nil", err)
		}
	})
}

func TestOwnReplyWaitsForAReconnect(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, link, b := joinTwo(t, s)
		requested := natstest.Go(func() error {
			_, err := b.Request(t.Context(), "a", nil)
			return err
		})
		m := natstest.Must(a.Receive(t.Context()))(t)

		severBriefly(link)
		if err := m.Reply(t.Context(), nil); err != nil {
			t.Errorf("Reply = %v, want nil", err)
		}
		if err := <-requested; err != nil {
			t.Errorf("Request = %v, want nil", err)
		}
	})
}

// Otherwise each request of a backlog would hold its worker for a second.
func TestRepliesShareTheFirstSecondOfAnOutage(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, link, b := joinTwo(t, s)
		for outage := range 2 {
			var backlog []*fabric.Message
			for range 3 {
				go b.Request(t.Context(), "a", nil)
				backlog = append(backlog, natstest.Must(a.Receive(t.Context()))(t))
			}

			link.Sever()
			began := time.Now()
			time.Sleep(400 * time.Millisecond)
			for _, m := range backlog {
				if err := m.Reply(t.Context(), nil); !errors.Is(err, fabric.ErrDisconnected) {
					t.Errorf("outage %d: Reply = %v, want ErrDisconnected", outage, err)
				}
			}
			if got := time.Since(began).Round(100 * time.Millisecond); got != time.Second {
				t.Errorf("outage %d: the last reply failed after %v, want 1 s", outage, got)
			}
			link.Heal()
			time.Sleep(ttl)
		}
	})
}

// An errgroup cancels its context with the error of another call, which an outage may have caused.
func TestReplyReturnsIfItsContextEndedWithErrDisconnected(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		go b.Request(t.Context(), "a", nil)
		m := natstest.Must(a.Receive(t.Context()))(t)

		ctx, cancel := context.WithCancelCause(t.Context())
		cancel(fabric.ErrDisconnected)
		if err := m.Reply(ctx, nil); !errors.Is(err, fabric.ErrDisconnected) {
			t.Errorf("Reply = %v, want the context's cause, ErrDisconnected", err)
		}
	})
}
