package contract

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

func TestHeldOfAnEarlierMessageDoesNotFinishALaterOne(t *testing.T) {
	natstest.Medium(t)
	afterEarlierMessages(t, stopBehaviors["gives up with nil"].work, func(c *stopCell, earlier []context.Context) {
		for _, ctx := range earlier {
			_ = fabric.Held(ctx)
		}

		close(c.proceed)
		c.cancel()
		<-c.returned
		_ = c.node.Leave(c.ctx) // it counts a confirmed message

		c.checkUnfinished(true)
	})
}

func TestLockOfAnEarlierMessageDoesNotFailALaterOne(t *testing.T) {
	natstest.Medium(t)
	afterEarlierMessages(t, func(context.Context) error { return nil }, func(c *stopCell, earlier []context.Context) {
		locks := natstest.Must(lock.New(c.node, lock.Config{Limit: len(earlier)}))(c.t)
		for _, ctx := range earlier {
			c.pending.Go(func() {
				_ = locks.Do(context.WithoutCancel(ctx), "index", func(ctx context.Context, _ *lock.Lock) error {
					<-ctx.Done()
					return nil
				})
			})
		}
		time.Sleep(time.Second)

		// A lock of the running handler would get FinishTimeout, and then fail the message.
		if _, err := lock.Revoke(c.t.Context(), c.client, "index"); err != nil {
			c.t.Errorf("Revoke = %v, want no error", err)
		}
		time.Sleep(fabric.DefaultFinishTimeout + time.Second)
		close(c.proceed)
		c.cancel()
		<-c.returned
		natstest.Check(c.t, c.node.Leave(c.ctx))

		c.checkUnfinished(false)
	})
}

// Leave does not wait long for a handler that may be waiting for Leave. A handler that has returned
// waits for nothing.
func TestLeaveOfAnEarlierMessageWaitsForALaterOne(t *testing.T) {
	natstest.Medium(t)
	workUnderHeld := func(ctx context.Context) error { return pause.For(fabric.Held(ctx), 12*time.Second) }
	for worker := range rowWorkers {
		afterEarlierMessages(t, workUnderHeld, func(c *stopCell, earlier []context.Context) {
			close(c.proceed)

			natstest.Check(c.t, c.node.Leave(context.WithoutCancel(earlier[worker])))

			c.checkUnfinished(false)
		})
	}
}

// rowWorkers is the number of workers that the rows of stopRows ask for.
const rowWorkers = 2

// afterEarlierMessages runs test for each call that handles messages, while work is about to handle
// a message. The test gets the contexts of the earlier messages, one of which had the same worker.
func afterEarlierMessages(t *testing.T, work workFunc, test func(c *stopCell, earlier []context.Context)) {
	for _, row := range stopRows {
		if row.send == nil || row.isUnfinished == nil || strings.HasPrefix(row.name, "lock.") {
			continue
		}
		natstest.RunBubble(t, row.name, func(t *testing.T, s *natstest.Server) {
			earlier := &earlierMessages{row: row, release: make(chan struct{}), contexts: make([]context.Context, rowWorkers)}
			t.Cleanup(earlier.sending.Wait)
			wrapped := row
			wrapped.run = earlier.run
			wrapped.send = earlier.send

			c := newStopCell(t.Context(), t, s, wrapped, work)
			test(c, earlier.contexts)
		})
	}
}

// An earlierMessages keeps all workers of a row busy until the message of the test has arrived.
type earlierMessages struct {
	row      stopRow
	release  chan struct{} // closed when the earlier handlers may return
	calls    atomic.Int64
	contexts []context.Context
	sending  sync.WaitGroup
}

func (e *earlierMessages) run(ctx context.Context, node *fabric.Node, f workFunc) error {
	return e.row.run(ctx, node, func(ctx context.Context) error {
		call := e.calls.Add(1)
		if call > rowWorkers {
			return f(ctx)
		}
		e.contexts[call-1] = ctx
		<-e.release
		return nil
	})
}

func (e *earlierMessages) send(ctx context.Context, client *fabric.Node) error {
	for range rowWorkers {
		e.sending.Go(func() { _ = e.row.send(ctx, client) })
		time.Sleep(100 * time.Millisecond)
	}
	time.AfterFunc(100*time.Millisecond, func() { close(e.release) })
	return e.row.send(ctx, client)
}
