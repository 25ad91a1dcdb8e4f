package lease

import (
	"context"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/pause"
	"github.com/natsfabric/natsfabric/internal/token"
)

// Nothing in this file grants or ends anything. It tells people when a lease ended, and why.

// Lapses matches the keys of all [LapseRecord]s.
const Lapses = prefixLater + "*.lapse"

// KeyLapse returns the key of a PID's [LapseRecord].
func KeyLapse(pid string) string { return prefixLater + token.WritePID(pid) + ".lapse" }

// keepLapse is the server's TTL of a LapseRecord. The recorder keeps a copy.
const keepLapse = time.Hour

// A LapseRecord says that a process had no lease for a while. The process writes it when it has a lease again.
// The times are on the server's clock.
type LapseRecord struct {
	Key  string     `json:"key"`
	PID  string     `json:"pid"`
	Inc  uint64     `json:"inc"` // the incarnation whose lease ended
	From time.Time  `json:"from"`
	To   time.Time  `json:"to"`
	Why  kv.Trouble `json:"why,omitempty"`
	// Resumed: the process goes on under the same incarnation. So no other process was able to end it meanwhile.
	Resumed bool `json:"resumed,omitempty"`
}

// ParseLapse parses a LapseRecord.
func ParseLapse(e kv.Entry) (r LapseRecord, err error) {
	err = parse(e, &r)
	if err == nil && (r.Key != e.Key || token.CheckPID(r.PID) != nil || e.Key != KeyLapse(r.PID) || r.From.IsZero() || r.To.Before(r.From)) {
		err = &ForeignError{Key: e.Key}
	}
	return r, err
}

// Trouble returns why the session's renewals fail at the moment.
func (s *Session) Trouble() kv.Trouble {
	var err error
	if hold := s.last.Load(); hold != nil {
		if last := hold.trouble.Load(); last != nil {
			err = *last
		}
	}
	return s.b.TroubleOf(KeySession(s.cfg.PID), err)
}

// RecordLapses makes the session write a [LapseRecord] after each time without a lease.
func (s *Session) RecordLapses() {
	s.spawn(func() {
		for hold, err := s.Held(s.life); err == nil; {
			select {
			case <-hold.Context(0).Done():
			case <-s.life.Done():
				return
			}
			old, why, noticed := hold, s.Trouble(), s.cfg.Clock.Now()
			if why == kv.NoTrouble && old.left(0) > 0 { // it has not run out: the bucket is another one
				why = kv.Unserved
			}
			if hold, err = s.Held(s.life); err != nil {
				return
			}
			r := LapseRecord{Key: KeyLapse(s.cfg.PID), PID: s.cfg.PID, Inc: old.Incarnation, Why: why, Resumed: hold.Incarnation == old.Incarnation}
			// A process that was stopped notices the end late.
			length := max(-old.left(0), s.cfg.Clock.Since(noticed))
			if err := s.writeLapse(hold, r, length); err != nil {
				s.cfg.Logger.Debug("the history does not learn of a lost lease", "pid", s.cfg.PID, "err", err)
			}
		}
	})
}

// writeLapse writes r for a lapse of this length that has just ended. It tries that for two leases at most.
func (s *Session) writeLapse(hold *Hold, r LapseRecord, length time.Duration) error {
	ended := s.cfg.Clock.Now()
	ctx, cancel := context.WithTimeout(s.life, 2*s.cfg.Lease)
	defer cancel()
	now, err := s.b.Clock(ctx)
	for n := 0; err != nil && pause.Backoff(ctx, n) == nil; n++ {
		now, err = s.b.Clock(ctx)
	}
	if err != nil {
		return err
	}
	r.To = now.Add(-s.cfg.Clock.Since(ended)).UTC()
	r.From = r.To.Add(-length)
	return s.Want(ctx, r.Key, hold.Incarnation, encode(r), keepLapse)
}

// until returns when the lease of incarnation inc ran out, or would have, on the server's clock. last is the newest
// record of its session, as it was read. The time is zero if it is not known.
//
// If the server has dropped that record, nobody has renewed the session for a minute or more. Then until may know
// since when the whole bucket was silent, and quiet is true.
func (s *Session) until(last kv.Entry, inc uint64) (at time.Time, quiet bool) {
	if r, err := ParseSession(last); err == nil && r.Inc == inc && !last.Stored.IsZero() {
		return last.Stored.Add(r.Lease()).UTC(), false
	}
	from, to := s.b.Silence()
	at = from.Add(s.b.Longest()).UTC()
	// The last renewal came before this process did if the server has dropped it since.
	if last.Value != nil || !at.Before(to) || time.Since(s.since) > keepFor(0) {
		return time.Time{}, false
	}
	return at, true
}
