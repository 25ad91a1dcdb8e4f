package fabric

import (
	"context"
	"errors"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/internal/messaging/publish"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// TestRequestAfterLeave: who leaves swallows nothing. A request that is sent when Leave
// has returned fails within a round trip; one that is sent while it runs is answered,
// refused or fails, and is not left to its deadline unless it was being handled.
func TestRequestAfterLeave(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	s := startServer(t)
	ctx := deadline(t)
	a := natstest.Must(Join(ctx, Config{Cluster: "c1", PID: "a", URL: s.ClientURL()}))(t)
	defer a.Leave(ctx)
	const rounds = 30
	judged := 0
	for round := 0; round < rounds && !t.Failed(); round++ {
		b := natstest.Must(Join(ctx, Config{Cluster: "c1", PID: "b", URL: s.ClientURL()}))(t)
		var taken sync.Map // what was handled, perhaps too late to be answered
		var current atomic.Int64
		asks, giveUp := context.WithCancel(ctx)
		stop, asking := make(chan struct{}), make(chan int)
		go func() {
			swallowed := 0
			for n := 0; ; n++ {
				current.Store(int64(n))
				select {
				case <-stop:
					if n > 0 {
						asking <- swallowed
						return
					}
				default:
				}
				try, cancel := context.WithTimeout(asks, 10*time.Second)
				_, err := a.Request(try, "b", []byte(strconv.Itoa(n)))
				if _, handled := taken.Load(strconv.Itoa(n)); errors.Is(err, context.DeadlineExceeded) && !handled {
					swallowed++
				}
				cancel()
			}
		}()
		handled := natstest.Go(func() error {
			return b.Handle(ctx, 2, func(_ context.Context, m *Message) ([]byte, error) {
				taken.Store(string(m.Data), true)
				return nil, nil
			})
		})
		began := time.Now()
		natstest.Check(t, b.Leave(ctx))
		inTime := time.Since(began) < leaveStepTimeout // else it may have gone without the server's word
		if inTime {
			judged++
		}
		try, cancel := context.WithTimeout(ctx, 10*time.Second)
		began = time.Now()
		if _, err := a.Request(try, "b", nil); inTime && !errors.Is(err, ErrNoPeer) && !errors.Is(err, ErrUnreachable) {
			t.Errorf("round %d: a request after Leave: %v after %v, want ErrNoPeer or ErrUnreachable", round, err, time.Since(began))
		}
		cancel()
		close(stop)
		for waits := true; waits; {
			select {
			case n := <-asking:
				if waits = false; n > 0 && inTime {
					t.Errorf("round %d: %d requests while it left were swallowed", round, n)
				}
			case <-time.After(10 * time.Millisecond):
				if _, handled := taken.Load(strconv.FormatInt(current.Load(), 10)); handled || !inTime {
					giveUp() // of this one, no answer is demanded
				}
			}
		}
		giveUp()
		<-handled
	}
	if judged == 0 && !t.Failed() {
		t.Errorf("of %d times, Leave never took less than %v", rounds, leaveStepTimeout)
	}
}

// TestSendBesideClose: sends that had begun when the node closed are out, too, if they return nil.
func TestSendBesideClose(t *testing.T) {
	a, b := pair(t, startServer(t))
	to := mustDest(t, a, "b")
	a.transport.close()
	const total = 100
	for id := range uint64(total) {
		natstest.Check(t, a.transport.outbound.post(to, &publish.Outgoing{Kind: wire.KindSend, ID: id + 1}))
	}
	for id := range uint64(total) {
		if m := receive(t, b); m.ID != id+1 {
			t.Fatalf("received %d, want %d", m.ID, id+1)
		}
	}
}

// TestDrainAwaitsServices: a drain waits for a request that has come and is not yet in the queue of its service.
func TestDrainAwaitsServices(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		held := make(chan struct{})
		log := natstest.OnLog(func(r slog.Record) {
			if r.Message == "invalid message dropped" {
				<-held
			}
		})
		a := startNode(t, s.Connect(), "a", nil, nil)
		b := startNode(t, s.Connect(), "b", nil, func(c *transportConfig) { c.logger = log })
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
		go func() { drained <- drainTransport(ctx, b.transport) }()
		time.Sleep(time.Second) // in fake time
		select {
		case err := <-drained:
			t.Errorf("the drain has ended (%v) before the request was handled", err)
			drained <- nil
		default:
		}
		close(held)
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
		if err := broken(func() error { return n.transport.stopIntake(ctx) }); err != nil {
			t.Errorf("the drain ends with %v", err)
		}
	})
}

// drainTransport is Drain without leaving.
func drainTransport(ctx context.Context, tp *transport) error {
	var lost DrainError
	tp.drain(ctx, &lost)
	if lost.Err == nil {
		return nil
	}
	return &lost
}
