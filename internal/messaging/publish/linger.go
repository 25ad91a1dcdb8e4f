package publish

import (
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/wake"
)

const (
	// maxLinger is the longest time for which a message waits for others.
	maxLinger = time.Millisecond
	// maxLingerBytes is the size of the write buffer of nats.go, so more would save no write.
	maxLingerBytes = 32 << 10
	// lingerPause follows a wait that has taken all of maxLinger, because the program may be
	// waiting for the effect of a queued message. It then loses at most a hundredth of its time.
	lingerPause = 100 * maxLinger
)

// A linger keeps a burst together while a program forwards it. Without it, the first message would
// be published alone and the next few as soon as Run wakes, which takes twice as many writes.
//
// While messages wait in the program's inbox, small one-way messages are queued without waking Run.
// Run is woken when the program has emptied its inbox, when the queue fills a write, when anything
// else is queued, or after maxLinger. The queue keeps the order, so a linger affects only when
// messages are published.
//
// Only begin and stop need Publisher.mu. The inbox calls the other methods under its own lock.
type linger struct {
	wakeRun wake.Signal
	start   time.Time // the same as Publisher.start

	inboxHasMore atomic.Bool
	active       atomic.Bool  // Publisher.busy is set, and Run has not been woken yet
	pausedUntil  atomic.Int64 // a time.Duration since start

	timer *time.Timer // nil before the first call of begin; guarded by Publisher.mu
}

// expectsMore reports whether further messages are likely to follow. now is relative to l.start.
func (l *linger) expectsMore(now time.Duration) bool {
	return l.inboxHasMore.Load() && now >= time.Duration(l.pausedUntil.Load())
}

// begin starts a wait, during which messages are queued without waking Run. The publisher must be
// idle, and the caller holds Publisher.mu.
func (l *linger) begin() {
	l.active.Store(true)
	if l.timer == nil {
		l.timer = time.AfterFunc(maxLinger, l.expire)
	} else {
		l.timer.Reset(maxLinger)
	}

	if !l.inboxHasMore.Load() { // another goroutine has emptied the inbox before active was set
		l.end()
	}
}

// end wakes Run if messages linger.
func (l *linger) end() {
	if l.active.Load() && l.active.Swap(false) {
		l.wakeRun.Set()
	}
}

// expire ends a wait that has taken all of maxLinger.
func (l *linger) expire() {
	if !l.active.Load() {
		return
	}
	l.inboxHasMore.Store(false) // the program may have stopped reading; if not, the inbox sets it again
	l.pausedUntil.Store(int64(time.Since(l.start) + lingerPause))
	l.end()
}

// stop is called when Run takes the queue, whatever has woken it. The caller holds Publisher.mu.
func (l *linger) stop() {
	if l.timer != nil {
		l.active.Store(false)
		l.timer.Stop()
	}
}

// MessageTaken says that the program has taken a message from its inbox, and whether more are
// waiting. It does not block.
func (pub *Publisher) MessageTaken(hasMore bool) {
	if l := &pub.linger; l.inboxHasMore.Load() != hasMore { // a load is cheaper than a store
		l.inboxHasMore.Store(hasMore)
	}
}

// InboxEmptied says that the program has no further message to take, so that the messages which it
// has sent need not wait for more. It does not block.
func (pub *Publisher) InboxEmptied() {
	pub.MessageTaken(false)
	pub.linger.end()
}
