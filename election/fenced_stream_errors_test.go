package election_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A publishInterceptor is a JetStream client that can drop or replace publish acknowledgements.
type publishInterceptor struct {
	jetstream.JetStream
	subject string
	n       int
	// on decides about the nth message under subject. Its result takes the place of the server's answer.
	on func(n int, send func() (*jetstream.PubAck, error)) (*jetstream.PubAck, error)
}

func (a *publishInterceptor) PublishMsg(ctx context.Context, m *nats.Msg, opts ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
	send := func() (*jetstream.PubAck, error) { return a.JetStream.PublishMsg(ctx, m, opts...) }
	if m.Subject != a.subject {
		return send()
	}
	a.n++
	return a.on(a.n-1, send)
}

// checkPrompt fails the test if more than a second has passed.
func checkPrompt(t *testing.T, what string, began time.Time) {
	t.Helper()
	if took := time.Since(began); took > time.Second {
		t.Errorf("%s took %v, want at once", what, took)
	}
}

// If nats.go refuses a message, the message was not sent, so its outcome is not in doubt. If nats.go would
// always refuse it, Publish fails at once.
func TestUnsentPublishHasAKnownOutcome(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc := s.Connect()
		js, _ := createOrdersStream(t, nc)
		term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
		p := fence(t, js, term)
		definite := func(what string, err, want error) {
			t.Helper()
			if !errors.Is(err, want) || errors.Is(err, election.ErrUnknown) {
				t.Errorf("Publish %s = %v, want %v without ErrUnknown", what, err, want)
			}
		}
		began := time.Now()
		_, err := p.Publish(contextWithoutDeadline(t), "orders.new", make([]byte, nc.MaxPayload()+1))
		definite("of too much", err, nats.ErrMaxPayload)
		m := nats.NewMsg("orders.new")
		m.Header["bad key"] = []string{"x"}
		_, err = p.PublishMsg(contextWithoutDeadline(t), m)
		definite("with a header that is none", err, nats.ErrBadHeaderMsg)
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		_, err = p.Publish(ended, "orders.new", nil)
		definite("with a context that has ended", err, context.Canceled)

		// The same after an attempt whose answer was lost.
		lost := &publishInterceptor{JetStream: js, subject: "orders.new"}
		q := fence(t, lost, term)
		for _, want := range []error{nats.ErrMaxPayload, nats.ErrConnectionDraining, nats.ErrHeadersNotSupported} {
			for attempts := range 2 {
				lost.n, lost.on = 0, func(n int, send func() (*jetstream.PubAck, error)) (*jetstream.PubAck, error) {
					if n == attempts {
						return nil, want
					}
					if _, err := send(); err != nil {
						t.Error(err)
					}
					return nil, nats.ErrTimeout
				}
				_, err = q.Publish(contextWithoutDeadline(t), "orders.new", nil)
				if !errors.Is(err, want) || errors.Is(err, election.ErrUnknown) != (attempts > 0) || lost.n != attempts+1 {
					t.Errorf("Publish after %d attempts in doubt, and %d in all = %v, want %v", attempts, lost.n, err, want)
				}
			}
		}
		// A full buffer may be empty soon.
		lost.n, lost.on = 0, func(n int, send func() (*jetstream.PubAck, error)) (*jetstream.PubAck, error) {
			if n < 4 {
				return nil, nats.ErrReconnectBufExceeded
			}
			return send()
		}
		_, err = q.Publish(within(t, 50*time.Millisecond), "orders.new", nil)
		definite("with a full buffer", err, nats.ErrReconnectBufExceeded)
		lost.n = 0
		publish(t, q, "4")
		nc.Close()
		_, err = p.Publish(contextWithoutDeadline(t), "orders.new", nil)
		definite("over a closed connection", err, nats.ErrConnectionClosed)
		checkPrompt(t, "Refusals", began)
		_, stream := createOrdersStream(t, s.Connect())
		wantOrders(t, stream, 4)
		resign(t, term)
	})
}

// If the connection is closed while a message is in flight, the outcome of the publish is unknown.
func TestPublishOverAConnectionThatIsClosed(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		l := s.Link()
		nc := s.Connect(l.Options()...)
		js, _ := createOrdersStream(t, nc)
		term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
		p := fence(t, js, term)
		l.CutReplies()
		time.AfterFunc(100*time.Millisecond, nc.Close)
		began := time.Now()
		_, err := p.Publish(contextWithoutDeadline(t), "orders.new", nil)
		if !errors.Is(err, nats.ErrConnectionClosed) || !errors.Is(err, election.ErrUnknown) {
			t.Errorf("Publish = %v, want ErrConnectionClosed and ErrUnknown", err)
		}
		checkPrompt(t, "Publish", began)
		resign(t, term)
	})
}

// While the connection is broken, nothing is sent, whether nats.go has a buffer or not. A message in that
// buffer would be stored when nobody waits for it any more.
func TestPublishOverABrokenConnection(t *testing.T) {
	for _, size := range []int{-1, nats.DefaultReconnectBufSize} {
		natstest.RunBubble(t, fmt.Sprint(size), func(t *testing.T, s *natstest.Server) {
			l := s.Link()
			js, stream := createOrdersStream(t, s.Connect(append(l.Options(), nats.ReconnectBufSize(size))...))
			term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
			p := fence(t, js, term)
			l.Sever()
			time.Sleep(100 * time.Millisecond)
			if _, err := p.Publish(within(t, time.Second), "orders.new", []byte("1")); !errors.Is(err, nats.ErrDisconnected) || errors.Is(err, election.ErrUnknown) {
				t.Errorf("Publish over a broken connection = %v, want ErrDisconnected without ErrUnknown", err)
			}
			time.AfterFunc(time.Second, l.Heal)
			publish(t, p, "2")
			wantOrders(t, stream, 1)
			resign(t, term)
		})
	}
}

// The connection breaks just before a message is repeated. The repetition would wait in the buffer, and be
// sent when the stream no longer recognises the message.
func TestPublishIsNotRepeatedTooLate(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		l := s.Link()
		js, stream := createOrdersStream(t, s.Connect(l.Options()...), func(c *jetstream.StreamConfig) { c.Duplicates = 5 * time.Second })
		term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
		p := fence(t, js, term)
		for i := range 3 {
			l.CutReplies()
			time.AfterFunc(100*time.Millisecond, l.Sever)
			if _, err := p.Publish(within(t, time.Minute), "orders.new", []byte("1")); !errors.Is(err, election.ErrUnknown) {
				t.Errorf("Publish = %v, want ErrUnknown", err)
			}
			time.Sleep(time.Minute)
			l.Heal()
			time.Sleep(time.Second)
			wantOrders(t, stream, i+1)
		}
		// If the connection is back in time, the message is repeated, and the stream recognises it.
		l.CutReplies()
		time.AfterFunc(100*time.Millisecond, l.Sever)
		time.AfterFunc(time.Second, l.Heal)
		ack, err := p.Publish(within(t, time.Minute), "orders.new", []byte("1"))
		if err != nil || !ack.Duplicate {
			t.Errorf("Publish = %+v, %v; want a duplicate", ack, err)
		}
		wantOrders(t, stream, 4)
		resign(t, term)
	})
}

// A replicated stream refuses the retry of a message that it is still storing. The outcome of that message
// will be known soon.
func TestPublishIsRepeatedWhileInProcess(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		js, stream := createOrdersStream(t, s.Connect())
		term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
		way := &publishInterceptor{JetStream: js, subject: "orders.new"}
		inProcess := fmt.Errorf("nats: %w", &jetstream.APIError{Code: 409, ErrorCode: 10158, Description: "duplicate message id is in process"})
		way.on = func(n int, send func() (*jetstream.PubAck, error)) (*jetstream.PubAck, error) {
			switch n {
			case 0:
				if _, err := send(); err != nil {
					t.Error(err)
				}
				return nil, nats.ErrTimeout
			case 1, 2:
				return nil, inProcess
			}
			return send()
		}
		ack, err := fence(t, way, term).Publish(contextWithoutDeadline(t), "orders.new", nil)
		if err != nil || !ack.Duplicate || way.n != 4 {
			t.Errorf("Publish = %+v, %v after %d attempts, want a duplicate after 4", ack, err, way.n)
		}
		wantOrders(t, stream, 1)
		// The message is in doubt as long as nothing else is known.
		way.n, way.on = 0, func(n int, _ func() (*jetstream.PubAck, error)) (*jetstream.PubAck, error) {
			if n == 0 {
				return nil, nats.ErrTimeout
			}
			return nil, inProcess
		}
		if _, err := fence(t, way, term).Publish(within(t, time.Second), "orders.new", nil); !errors.Is(err, election.ErrUnknown) {
			t.Errorf("Publish = %v, want ErrUnknown", err)
		}
		resign(t, term)
	})
}
