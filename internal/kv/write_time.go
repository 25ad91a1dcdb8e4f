package kv

import (
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// The history's copy of a record has the time at which it was copied, not the time at which it was
// written. The two differ after a restart of the servers, when the history takes up to half a
// minute to resume. So writers state the time in a header, which the copy keeps. Only the history
// uses it.

// headerTime has the writer's estimate of the server's clock, in Unix milliseconds.
const headerTime = "Fab-Time"

// The header is used only if the copy is later by an amount between these limits. A smaller difference is within the
// error of the estimate. A larger one means that a clock was changed.
const (
	minCopyDelay = time.Second
	maxCopyDelay = 10 * time.Minute
)

// noteServerTime updates the estimate of the server's clock from a reply to a request that was sent at the given time.
// It ignores a slow reply, which does not show when the server read its clock.
func (b *Bucket) noteServerTime(server, sent time.Time) {
	if took := time.Since(sent); !server.IsZero() && took < minCopyDelay {
		b.clockOffset.Store(new(server.Sub(sent.Add(took / 2))))
	}
}

// Age estimates how long ago e, which comes from a read, was stored. It does no I/O. The estimate compares clocks, so
// use it only to decide when to check something.
func (b *Bucket) Age(e Entry) time.Duration { return max(b.ServerNow().Sub(e.Stored), 0) }

// ServerNow estimates the time on the server's clock, without I/O. Without an estimate, it returns
// the time of this host. Nothing that must be exclusive may depend on the result.
func (b *Bucket) ServerNow() time.Time {
	now := time.Now().UTC()
	if offset := b.clockOffset.Load(); offset != nil {
		return now.Add(*offset)
	}
	return now
}

// stampTime adds headerTime to the write of a record from which the history derives events.
func (b *Bucket) stampTime(key string, h nats.Header) {
	makesEvents := key == bucketkey.Open || bucketkey.IsClaim(key) || bucketkey.IsView(key) || bucketkey.IsLapse(key)
	if offset := b.clockOffset.Load(); offset != nil && makesEvents {
		h[headerTime] = []string{strconv.FormatInt(time.Now().Add(*offset).UnixMilli(), 10)}
	}
}

// writeTime returns when a record was written, given its headers and the time at which the history
// copied it.
func writeTime(h nats.Header, copied time.Time) (written time.Time, delayed bool) {
	ms, err := strconv.ParseInt(lastValue(h, headerTime), 10, 64)
	written = time.UnixMilli(ms).UTC()
	if delay := copied.Sub(written); err != nil || delay < minCopyDelay || delay > maxCopyDelay {
		return copied, false
	}
	return written, true
}
