package consume

import (
	"context"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// A memberEnv is what all parts of a Consumer share. Join sets the fields before mu, and they do not change afterwards.
type memberEnv struct {
	cfg    Config
	node   *fabric.Node
	bucket *kv.Bucket
	js     jetstream.JetStream
	start  startRecord
	group  *balance.Group

	ctx    context.Context // canceled when Handle must return
	cancel context.CancelCauseFunc
	wg     sync.WaitGroup // the goroutines that Leave waits for

	failures failureTracker

	// mu guards the mutable state of the Consumer and of its parts, including the scheduler. It is never held during I/O or
	// a call of the program's code.
	mu sync.Mutex
}

// isLost reports whether the member no longer has the partition under p.token. It may have it under a newer
// token.
func (e *memberEnv) isLost(p *partition) bool {
	token, err := e.group.Token(p.id)
	return err != nil || token != p.token
}

// matchesGroup reports whether a cursor has this member's stream, filter, key token and number of partitions.
func (e *memberEnv) matchesGroup(cur cursor) bool {
	return cur.Stream == cursorStream(e.cfg.Stream, e.start.Filter) && cur.KeyToken == e.cfg.KeyToken && cur.partitions() == e.start.Partitions
}

// partitionOf returns the partition of a message, or noPartition if the group does not read it.
func (e *memberEnv) partitionOf(m *Message) int {
	return e.start.Filter.partitionOf(m, e.start.Partitions)
}

// warn logs an error, unless the consumer is stopping.
func (e *memberEnv) warn(text string, err error, args ...any) {
	if e.ctx.Err() == nil {
		e.cfg.Logger.Warn(text, append([]any{"stream", e.cfg.Stream}, append(args, "err", err)...)...)
	}
}

// every calls f at the interval d, until the consumer stops.
func (e *memberEnv) every(d time.Duration, f func()) {
	tick := time.NewTicker(d)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			f()
		case <-e.ctx.Done():
			return
		}
	}
}

// notify fills a channel of capacity 1, unless it is full already.
func notify(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// forEachParallel calls f for all elements of list, with limited concurrency.
func forEachParallel[T any](list []T, f func(T)) {
	ctx := context.Background() //nolint:forbidigo // f must be called for every element, so nothing may cancel
	_ = kv.Each(ctx, len(list), func(_ context.Context, i int) error { f(list[i]); return nil })
}
