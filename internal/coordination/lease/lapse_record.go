package lease

import (
	"context"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// The records in this file are only for the history. They grant and revoke nothing.

// lapseTTL is the TTL of a LapseRecord. The recorder keeps a copy.
const lapseTTL = time.Hour

// A LapseRecord says that a process had no lease for a while. The process writes it when it has a lease again.
// The times are on the server's clock.
type LapseRecord struct {
	Key  string     `json:"key"`
	PID  string     `json:"pid"`
	Inc  uint64     `json:"inc"` // the incarnation whose lease ended
	From time.Time  `json:"from"`
	To   time.Time  `json:"to"`
	Why  kv.Trouble `json:"why,omitempty"`
	// Resumed is set if the process continues under the same incarnation, which shows that no other process
	// ended it meanwhile.
	Resumed bool `json:"resumed,omitempty"`
}

// ParseLapse parses a LapseRecord.
func ParseLapse(e kv.Entry) (r LapseRecord, err error) {
	if err := parse(e, &r); err != nil {
		return r, err
	}

	keyMatches := r.Key == e.Key && names.CheckPID(r.PID) == nil && e.Key == bucketkey.Lapse(r.PID)
	validPeriod := !r.From.IsZero() && !r.To.Before(r.From)
	if !keyMatches || !validPeriod {
		return r, &ForeignError{Key: e.Key}
	}
	return r, nil
}

// Trouble returns why the session's renewals fail at the moment.
func (s *Session) Trouble() kv.Trouble {
	var err error
	if hold := s.lastHold.Load(); hold != nil {
		if last := hold.renewErr.Load(); last != nil {
			err = *last
		}
	}
	return s.b.TroubleOf(bucketkey.Session(s.cfg.PID), err)
}

// RecordLapses makes the session write a [LapseRecord] after each period without a lease.
func (s *Session) RecordLapses() {
	s.spawn(func() {
		for hold, err := s.Held(s.lifetime); err == nil; {
			select {
			case <-hold.Context(0).Done():
			case <-s.lifetime.Done():
				return
			}
			old := hold
			why := s.Trouble()
			noticed := s.cfg.Clock.Now()
			if why == kv.NoTrouble && old.timeLeft(0) > 0 { // the lease has not expired, so the bucket was replaced
				why = kv.Unserved
			}
			if hold, err = s.Held(s.lifetime); err != nil {
				return
			}
			r := LapseRecord{Key: bucketkey.Lapse(s.cfg.PID), PID: s.cfg.PID, Inc: old.Incarnation, Why: why, Resumed: hold.Incarnation == old.Incarnation}
			// A paused process notices the expiry late.
			length := max(-old.timeLeft(0), s.cfg.Clock.Since(noticed))
			if err := s.writeLapse(hold, r, length); err != nil {
				s.cfg.Logger.Debug("cannot record a lost lease in the history", "pid", s.cfg.PID, "err", err)
			}
		}
	})
}

// writeLapse writes r for a lapse of the given length that has just ended. It retries for at most two
// leases.
func (s *Session) writeLapse(hold *Hold, r LapseRecord, length time.Duration) error {
	ended := s.cfg.Clock.Now()
	ctx, cancel := context.WithTimeout(s.lifetime, 2*s.cfg.Lease)
	defer cancel()
	var now time.Time
	err := pause.Retry(ctx, pause.AnyError, func() (err error) {
		now, err = s.b.Clock(ctx)
		return err
	})
	if err != nil {
		return err
	}
	r.To = now.Add(-s.cfg.Clock.Since(ended)).UTC()
	r.From = r.To.Add(-length)
	return s.PutAsIncarnation(ctx, r.Key, hold.Incarnation, encode(r), lapseTTL)
}

// leaseEndTime returns when the lease of incarnation inc expired or would have expired, on the server's
// clock, or the zero time if that is unknown. last is the newest record of its session.
//
// If that record has expired, the session has not been renewed for at least a minute. The time is then
// derived from the last write to the whole bucket, if possible, and quiet is true.
func (s *Session) leaseEndTime(last kv.Entry, inc uint64) (at time.Time, quiet bool) {
	if r, err := ParseSession(last); err == nil && r.Inc == inc && !last.Stored.IsZero() {
		return last.Stored.Add(r.Lease()).UTC(), false
	}
	from, to := s.b.IdleBeforeOpen()
	at = from.Add(s.b.MaxLease()).UTC()
	// A session record that has expired by now was last renewed before this process started, unless this
	// process is older than the record's TTL.
	if last.Value != nil || !at.Before(to) || time.Since(s.startedAt) > sessionTTL(0) {
		return time.Time{}, false
	}
	return at, true
}
