package mail

import (
	"context"
	"sync"
	"time"
)

// slowReplyFactor says how many times as long as the latest reply an attempt may take before it is
// retried. A queue that is still growing delays each write more than the one before it.
const slowReplyFactor = 3

// A replyTimer remembers how long the latest reply to a write took. A ping reaches only the nearest
// server, so nothing else shows a queue on a link between servers.
type replyTimer struct {
	mu        sync.Mutex // guards the fields below
	repliedAt time.Time
	took      time.Duration // without earlier attempts and the wait for a ping, so no outage counts
}

// record notes the reply to an attempt that was sent at that time.
func (t *replyTimer) record(sent time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.repliedAt = time.Now()
	t.took = t.repliedAt.Sub(sent)
}

// untilOverdue returns how much longer an attempt may just be waiting in such a queue. An old reply
// says nothing about the present queue, so its age counts like that of the attempt.
func (t *replyTimer) untilOverdue(sent time.Time) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slowReplyFactor*t.took - max(time.Since(sent), time.Since(t.repliedAt))
}

// awaitSlowReply waits like wait while other replies are slow too, because a retry would only
// lengthen their queue.
func (s *Sender) awaitSlowReply(ctx context.Context, w *pendingWrite, sent time.Time) error {
	latest := w.latestRetry(ctx, sent)
	for w.reply == nil {
		// Each wait is short, because a fast reply to another write can make this one overdue.
		delay := min(s.replies.untilOverdue(sent), time.Until(latest), minStoreWait)
		if delay <= 0 {
			return nil
		}
		if err := w.wait(ctx, time.After(delay), nil); err != nil {
			return err
		}
	}
	return nil
}

// latestRetry returns until when slow replies may postpone the retry of an attempt. The attempt may
// really be lost, so that leaves half of the remaining time, and enough for two more attempts.
func (w *pendingWrite) latestRetry(ctx context.Context, sent time.Time) time.Time {
	deadline, bounded := ctx.Deadline()
	if !bounded {
		deadline = w.deadline
	}
	left := min(deadline.Sub(sent), w.began.Add(retryTimeout).Sub(sent))
	return sent.Add(min(left/2, left-retryInterval-minStoreWait))
}
