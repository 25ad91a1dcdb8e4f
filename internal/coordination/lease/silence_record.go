package lease

import (
	"context"
	"errors"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A challenger must watch one revision of a session for a whole lease, but a process that waits for a lock with a
// timeout may exit sooner. So when it leaves, it stores for how long it has watched, and other challengers continue
// from there. That compares no clocks: the writer's time ended before it sent the record, the reader's time begins
// when it has read the record, and so their sum is never more than the time for which the revision has existed.

// maxSilenceWriteTime limits how long the write of a silenceRecord delays Leave.
const maxSilenceWriteTime = time.Second

// A silenceRecord says that the session of an incarnation has had one revision for at least some time.
type silenceRecord struct {
	Key      string `json:"key"`
	Inc      uint64 `json:"inc"`
	Rev      uint64 `json:"rev"` // 0 if the session is absent
	SilentMS int64  `json:"silent_ms"`
}

func parseSilence(e kv.Entry) (r silenceRecord, err error) {
	if err := parse(e, &r); err != nil {
		return r, err
	}

	validDuration := r.SilentMS >= 0 && r.SilentMS <= 2*kv.MaxLease.Milliseconds()
	if r.Key != e.Key || !validDuration {
		return r, &ForeignError{Key: e.Key}
	}
	return r, nil
}

// adoptSilence continues the silence that another challenger has stored in e, if that is longer than the one that c has
// seen. e must come from a read, because change notifications can be forged. age is the estimated age of e.
//
// An old record is ignored, because an outage that this process has not seen may have followed it. The holder must then
// get a whole lease in which to renew.
func (c *Challenger) adoptSilence(e kv.Entry, age time.Duration) {
	if r, err := parseSilence(e); err == nil && r.Inc == c.inc && age <= outageThreshold(c.silence.lease) {
		c.silence.Extend(r.Rev, e.Seen.Add(-time.Duration(r.SilentMS)*time.Millisecond))
	}
}

// storeSilence stores the silence that c has seen, if this session is leaving. If the write fails, the next challenger
// only waits longer.
func (c *Challenger) storeSilence(ctx context.Context) {
	s := c.s
	if !errors.Is(context.Cause(s.leaving), ErrLeft) || !s.mayChallenge(&c.silence) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxSilenceWriteTime)
	defer cancel()
	r := silenceRecord{Key: bucketkey.Silence(c.pid), Inc: c.inc, Rev: c.silence.rev, SilentMS: time.Since(c.silence.since).Milliseconds()}
	_, err := s.b.Put(ctx, kv.Write{Key: r.Key, Value: encode(r), GuardRev: c.silenceRecordRev, TTL: sessionTTL(c.silence.lease)})
	if err != nil && !errors.Is(err, kv.ErrRefused) { // after a refusal, another challenger has just stored its own
		s.cfg.Logger.Debug("cannot store how long a process has been silent", "pid", c.pid, "err", err)
	}
}
