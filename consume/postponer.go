package consume

import (
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
)

// A postponement has the times of a key's delay, on the server's clock. Only the postponer changes
// them.
type postponement struct {
	since time.Time // when the first message was first postponed; valid while keyQueue.postponed
	until time.Time // when the latest delay ends; it outlasts the message, for lagBegin
}

// A postponer begins, continues and ends the delays that handlers ask for with Postpone. The delays
// run on the backoff timers of their keys.
type postponer struct {
	*memberEnv
	host    postponerHost
	sched   *scheduler
	checker *streamChecker
}

// A postponerHost is what a postponer needs from the Consumer. The postponer holds memberEnv.mu
// during each call.
type postponerHost interface {
	startBackoff(*keyQueue, time.Duration)
	cutBackoffShort(*keyQueue) bool
	isCurrentStream(*jetstream.StreamInfo) bool
	wakeUp()
}

// delayUntil returns what is left of a delay that ends at a time on the server's clock. The result
// is positive, because a key that backs off needs a timer.
func (pp *postponer) delayUntil(deadline time.Time) time.Duration {
	return min(max(deadline.Sub(pp.bucket.ServerNow()), 1), maxPostponeDelay)
}

// begin records that the first message of q is postponed for delay. The caller holds pp.mu, and
// releases the key with the disposition postponed.
func (pp *postponer) begin(q *keyQueue, delay time.Duration) {
	now := pp.bucket.ServerNow()
	if !q.postponed {
		q.postponement.since = now
	}
	q.postponement.until = now.Add(delay)
	q.firstAttemptAt = time.Time{} // otherwise the next call would be shown as slow at once
}

// resume continues the delay of a key from a loaded cursor. The caller holds pp.mu.
func (pp *postponer) resume(q *keyQueue, k consumerecord.KeyStatus) {
	// The rest that was stored limits the delay if the server's clock has gone back.
	storedRest := time.Duration(min(k.BackoffLeftMS, maxPostponeDelay.Milliseconds())) * time.Millisecond
	delay := min(pp.delayUntil(k.PostponedUntil), max(storedRest, 1))

	q.postponement = postponement{since: k.PostponedAt, until: pp.bucket.ServerNow().Add(delay)}
	pp.host.startBackoff(q, delay)
}

// noteEarlyEnd records that the backoff of q has ended before its time. The caller holds pp.mu.
func (pp *postponer) noteEarlyEnd(q *keyQueue) {
	if q.postponed {
		q.postponement.until = pp.bucket.ServerNow()
	}
}

// wakeExpiredKeys ends the delay of the postponed messages that the stream has deleted from its
// front. Their keys would otherwise wait for nothing, while the later messages expire too. The
// worker that finds such a message missing counts the loss.
func (pp *postponer) wakeExpiredKeys() {
	info := pp.checker.lastInfo.Load()
	pp.mu.Lock()
	defer pp.mu.Unlock()
	if pp.sched.postponedKeys == 0 || info == nil || !pp.host.isCurrentStream(info) {
		return
	}

	var expired []*keyQueue
	for _, p := range pp.sched.partitions {
		if p == nil {
			continue
		}
		for _, q := range p.notReady {
			if q.postponed && q.firstSeq() < info.State.FirstSeq {
				expired = append(expired, q)
			}
		}
	}
	for _, q := range expired {
		pp.host.cutBackoffShort(q)
	}
	pp.host.wakeUp()
}
