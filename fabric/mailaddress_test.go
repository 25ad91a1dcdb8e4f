package fabric_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// sending has a send data, and gives its error to the channel.
func sending(t *testing.T, a *fabric.Node, data string) <-chan error {
	ctx := within(t, time.Minute)
	return natstest.Go(func() error { return post(ctx, a, "b", data) })
}

// A message that may be stored is not said to be refused, whatever the server answers to its other attempts.
func TestMailRefusedAgain(t *testing.T) {
	for _, code := range []int{10077, 10054, 10023, 10071, 10008} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a := join(t, s, "a")
			mustPost(t, a, "b", "makes the stream")
			muteMail(t, s, true) // it stores what comes
			nc, attempts := s.Connect(), 0
			natstest.Subscribe(t, nc, "fab.c.production.d.b.a", func(m *nats.Msg) {
				if attempts++; attempts > 1 {
					_ = m.Respond(fmt.Appendf(nil, `{"error":{"code":400,"err_code":%d,"description":"d"},"stream":"fab_c_production_mail"}`, code))
				}
			})
			err := post(t.Context(), a, "b", "1")
			if !errors.Is(err, fabric.ErrUnknownOutcome) || errors.Is(err, fabric.ErrMailboxFull) || errors.Is(err, fabric.ErrTooLarge) {
				t.Errorf("refused with %d: %v, want an unknown outcome", code, err)
			}
		})
	}
}

// A stream that begins its numbers anew, as one from a backup does, has messages
// acknowledged like any other.
func TestMailStreamBeginsAnew(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		mustPost(t, a, "b", "1")
		js, cfg := mailStream(t, s)
		natstest.DeleteStream(t, js, cfg.Name)
		cfg.FirstSeq = 1
		natstest.CreateStream(t, js, cfg)
		began := time.Now()
		mustPost(t, a, "b", "2", "3")
		if took := time.Since(began); took > 500*time.Millisecond {
			t.Errorf("it took %v", took)
		}
		if n := waiting(t, a, "b"); n != 2 {
			t.Errorf("%d messages are stored, want 2", n)
		}
	})
}

// A stream that was lost and made anew comes to the number of a message that a process still
// has: the new message is handed out, and the end of the old one says nothing about it.
func TestMailStreamReturnsToNumber(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		b := join(t, s, "b", func(c *fabric.Config) { c.Mailbox.On = true })
		mustPost(t, a, "b", "1")
		old := next(t, b)
		time.Sleep(time.Second) // no two messages are stored at one time
		js, cfg := mailStream(t, s)
		natstest.DeleteStream(t, js, cfg.Name)
		natstest.CreateStream(t, js, cfg) // FirstSeq as it was
		mustPost(t, a, "b", "2")
		m := next(t, b)
		if string(m.Data) != "2" {
			t.Fatalf("received %q, want 2", m.Data)
		}
		done(t, old, nil)
		if n := waiting(t, a, "b"); n != 1 {
			t.Errorf("%d messages wait, want the one that is not done", n)
		}
		done(t, m, nil)
		awaitWaiting(t, a, "b", 0)
	})
}

// After the stream was made anew, the message of a plain client may have the number of one that was done long ago.
func TestPlainMailReturnsToNumber(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc, b := s.Connect(), join(t, s, "b", mailbox)
		for range 2 {
			for _, text := range []string{"1", "2"} {
				natstest.Request(t, nc, "fab.c.production.d.b.ext", []byte(text))
			}
			expectMail(t, b, "1", "2")
			awaitWaiting(t, b, "b", 0)
			time.Sleep(time.Second) // no two messages are stored at one time
			js, cfg := mailStream(t, s)
			natstest.DeleteStream(t, js, cfg.Name)
			natstest.CreateStream(t, js, cfg) // FirstSeq as it was
		}
	})
}
