package consume

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/wire"
)

const (
	// A member looks every reportEvery whether it has something new to report. The bucket keeps a report for keepReport.
	reportEvery = time.Second
	keepReport  = time.Hour
	// mostReported is how many stuck keys a report names.
	mostReported = 20
)

// reported is what a member has stored last for package status.
type reported struct {
	pen  chan struct{} // capacity 1: full while a report is being stored; guards the fields below
	data []byte
	at   time.Time
	told bool // the log has said why keys wait for each other
}

// report stores how this member's partitions are doing, if that has changed.
func (c *Consumer) report(ctx context.Context) {
	select {
	case c.reported.pen <- struct{}{}:
		defer func() { <-c.reported.pen }()
	default:
		return
	}
	r, unread := c.survey()
	if len(unread) > 0 {
		if info, err := c.in.info(ctx); err == nil {
			var others uint64 // each lane has its part of the messages that it has not read
			for pos, lanes := range unread {
				others += (info.State.LastSeq - min(info.State.LastSeq, max(pos+1, info.State.FirstSeq)-1)) * lanes
			}
			r.Behind += others / uint64(c.start.Partitions)
		}
	}
	if r.Blocked > 0 && r.InOrder && !c.reported.told {
		c.reported.told = true
		c.cfg.Logger.Warn("other keys wait behind a stuck key; they go on "+raiseHint, "stream", c.cfg.Stream, "group", c.cfg.Group)
	}
	data, err := json.Marshal(r)
	if err == nil && (!slices.Equal(data, c.reported.data) || time.Since(c.reported.at) > keepReport/4) {
		err = update(ctx, c.bucket, r.Key, keepReport, func([]byte) ([]byte, error) { return data, nil })
		if err == nil {
			c.reported.data, c.reported.at = data, time.Now()
		}
	}
	if err != nil {
		c.cfg.Logger.Debug("report not stored", "stream", c.cfg.Stream, "err", err)
	}
}

// survey returns the report as far as the lanes know it. unread counts the lanes by how far they have read.
func (c *Consumer) survey() (r wire.Report, unread map[uint64]uint64) {
	r = wire.Report{PID: string(c.node.PID()), Inc: c.node.Incarnation(), Group: c.cfg.Group, Stream: c.cfg.Stream, DeadLetter: c.cfg.DeadLetter}
	r.Key = wire.KeyReport(r.PID, r.Group)
	unread, now, old := map[uint64]uint64{}, time.Now(), c.bucket.Level() < levelOpen
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range c.lanes.all {
		if l == nil {
			continue
		}
		before := len(r.Stuck)
		for _, s := range l.keys {
			waiting := uint64(len(s.queue)) + s.gap.count
			if t := s.oldest(); !t.IsZero() && (r.Oldest.IsZero() || t.Before(r.Oldest)) {
				r.Oldest = t
			}
			if r.Behind += waiting; s.stuck(now) {
				h := l.suspects[s.first()]
				r.Stuck = append(r.Stuck, wire.Stuck(stuckOf(clip(s.key, maxFailure), s.first(), trouble{s.tries, s.failure, s.since, time.Time{}, waiting}, h)))
			}
		}
		if len(r.Stuck) > before && l.held >= c.lanes.most && (len(l.ready) > 0 || l.parked) {
			r.Blocked, r.InOrder = r.Blocked+1, old && c.lanes.most == 1
		}
		if k := l.record.Skip; k != nil && (r.Skip == nil || k.Time.After(r.Skip.Since)) {
			r.Skip = &wire.Stuck{Key: clip(keyOf(k.Subject, c.cfg.KeyToken), maxFailure), Sequence: k.Sequence, Attempts: k.Attempts, Since: k.Time, Failure: k.Failure}
		}
		r.Skips += l.record.Skips
		unread[l.pos()]++
	}
	slices.SortFunc(r.Stuck, func(a, b wire.Stuck) int { return cmp.Compare(a.Sequence, b.Sequence) })
	r.Keys, r.Stuck = len(r.Stuck), r.Stuck[:min(len(r.Stuck), mostReported)]
	return r, unread
}
