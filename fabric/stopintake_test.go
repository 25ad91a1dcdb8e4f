package fabric

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A stopper is a log that holds up whoever logs a message, until it is closed.
type stopper struct {
	slog.Handler
	text string
	held chan struct{}
}

func (s stopper) Enabled(context.Context, slog.Level) bool { return true }
func (s stopper) Handle(_ context.Context, r slog.Record) error {
	if r.Message == s.text {
		<-s.held
	}
	return nil
}

// TestDrainAwaitsServices: a drain waits for a request that has come and is not yet in the queue of its service.
func TestDrainAwaitsServices(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		log := stopper{slog.DiscardHandler, "invalid message dropped", make(chan struct{})}
		a := startNode(t, s.Connect(), "a", nil, nil)
		b := startNode(t, s.Connect(), "b", nil, func(c *courierConfig) { c.logger = slog.New(log) })
		ctx := deadline(t)
		serve(t, b, "mail", 1, func(context.Context, *Message) ([]byte, error) { return nil, nil })
		natstest.Check(t, s.Connect().Publish("fab.c1.test.q.mail.x", nil))
		synctest.Wait() // the goroutine that fills the queue is held up
		answered, drained := make(chan error, 1), make(chan error, 1)
		go func() {
			_, err := a.Anycast(ctx, "mail", nil)
			answered <- err
		}()
		synctest.Wait()
		go func() { drained <- b.courier.drain(ctx) }()
		time.Sleep(time.Second) // in fake time
		select {
		case err := <-drained:
			t.Errorf("the drain has ended (%v) before the request was handled", err)
			drained <- nil
		default:
		}
		close(log.held)
		natstest.Check(t, errors.Join(<-drained, <-answered))
	})
}

// TestBreakWhileSubscribing: the connection breaks while the node waits for the server. A drain takes it that nothing
// more comes, and JoinTopic says that the connection is down, and not that the node has closed.
func TestBreakWhileSubscribing(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		n, l := startLinked(t, s, "a", nil)
		ctx := deadline(t)
		broken := func(f func() error) error {
			l.CutReplies()
			done := natstest.Go(f)
			synctest.Wait()
			l.Kill()
			l.Heal()
			err := <-done
			connected(n, true)
			return err
		}
		err := broken(func() error { _, err := n.JoinTopic(ctx, "t"); return err })
		if !errors.Is(err, ErrDisconnected) || errors.Is(err, ErrClosed) {
			t.Errorf("JoinTopic = %v, want ErrDisconnected", err)
		}
		if err := broken(func() error { return n.courier.stopIntake(ctx) }); err != nil {
			t.Errorf("the drain ends with %v", err)
		}
	})
}
