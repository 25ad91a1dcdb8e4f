package status

import (
	"cmp"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

// addDepartures adds the members that have recently left or failed, and have not rejoined.
func (s *snapshot) addDepartures(f *Fabric) {
	added := map[string]bool{}
	for _, d := range f.Gone {
		added[string(d.PID)] = true
	}
	for _, d := range slices.Backward(s.members.Gone) {
		if _, here := s.members.Find(d.PID); here || added[d.PID] {
			continue
		}
		added[d.PID] = true
		r, err := lease.ParsePID(s.claims[d.PID])
		if err != nil || r.Held() && s.claims[d.PID].Rev > d.Inc { // the claim expired after a week, or a new holder is about to join
			continue
		}
		one := s.departure(d.PID, d.Inc, d.By, "")
		if d.By != 0 { // the failure was detected before the lease expired
			s.dateEarlyFailure(&one)
		}
		one.Failed = d.Failed
		if !d.Failed {
			one.Reason = ""
		}
		f.Gone = append(f.Gone, one)
	}
	for i := range f.Gone {
		f.Gone[i].life.groups = f.groupsByInc[f.Gone[i].Incarnation]
	}
	slices.SortStableFunc(f.Gone, func(a, b Departure) int { return b.Time.Compare(a.Time) })
}

// dateEarlyFailure sets the time of a failure that was detected before the lease expired. No record
// has the time of the detection, and s.viewStored advances with each later view. So the failure
// is dated no later than the first renewal that the member missed, which keeps its age growing. A
// past snapshot keeps the time of its view, to agree with the events of the history.
func (s *snapshot) dateEarlyFailure(d *Departure) {
	d.Time = earliest(s.viewStored, d.Time)
	d.life.noticed = d.Time
	if !s.past && d.life.lease > 0 {
		d.Time = earliest(d.Time, lease.RenewalDue(d.life.renewed, d.life.lease).UTC())
	}
}

// failureReasons describe the evidence from which a failure was detected.
var failureReasons = map[roster.Sign]string{
	0:              "its lease expired",
	roster.Closed:  "its connection was closed",
	roster.Dropped: "the server closed its connection",
	roster.Unheard: "the server could no longer reach it",
}

// leaderDeparture returns when and how the incarnation ended that still holds an election's claim.
//
// The records of its PID may have expired, or belong to a later process, which says nothing about
// the leader. The time is unknown then. If the list of members has forgotten the leader too, it
// counts as failed, so that no restart loop can hide a crash.
func (s *snapshot) leaderDeparture(pid string, inc uint64) Departure {
	claim := s.claims[pid]
	r, err := lease.ParsePID(claim)
	ownRecord := err == nil && (claim.Rev == inc || r.Inc == inc)
	if _, inHistory := s.history.gapAt(inc, s.now); inHistory || ownRecord {
		return s.departure(pid, inc, 0, "")
	}

	d := Departure{PID: fabric.PID(pid), Incarnation: inc, Failed: s.members.Ended(pid, inc).Failed}
	if r.Held() && s.listed(&roster.Member{PID: pid, Inc: inc}) {
		d.Failed = !r.Left() // the list is behind, and the next process says how it found the PID
	}
	return d
}

// earlyFailure returns when the failure of an incarnation was detected, and when its lease ends. It
// reports false unless the list of members has dropped the incarnation while that lease lasts.
func (s *snapshot) earlyFailure(pid string, inc uint64) (detected, leaseEnds time.Time, ok bool) {
	if s.past || s.listed(&roster.Member{PID: pid, Inc: inc}) {
		return time.Time{}, time.Time{}, false
	}
	onEvidence := func(d roster.Departure) bool { return d.Inc == inc && d.PID == pid && d.Failed && d.By != 0 }
	if !slices.ContainsFunc(s.members.Gone, onEvidence) {
		return time.Time{}, time.Time{}, false
	}

	session, alive := lease.Alive(s.claims[pid], s.sessions[pid], s.now)
	return s.viewStored, session.Ends(s.sessions[pid]).UTC(), alive && session.Inc == inc
}

// departure returns when and how an incarnation ended, as far as its PID's newest records show.
func (s *snapshot) departure(pid string, inc uint64, by roster.Sign, host string) Departure {
	d := Departure{PID: fabric.PID(pid), Incarnation: inc, Host: host, Failed: true, Reason: cmp.Or(failureReasons[by], failureReasons[0])}
	e := s.claims[pid]
	r, foreign := lease.ParsePID(e)
	session, dropped := lease.ParseSession(s.sessions[pid])
	switch g, inGap := s.history.gapAt(inc, s.now); {
	case inGap:
		d.Time, d.Failed, d.trouble = g.from, !g.leftCleanly, g.why
	case foreign != nil:
	case s.past && r.Held(): // the failure was detected before the lease expired
		d.Time, d.Host = s.viewStored, r.Host
	case !r.Held():
		d.Time, d.Failed = earliest(r.Until, e.Stored), !r.Left()
		d.Failure = failureOf(pid, r.Failure)
		d.life = lifetime{joined: r.Joined, renewed: r.Renewed, endRev: e.Rev, work: r.Work}
		if !r.Renewed.IsZero() {
			d.life.lease = r.Until.Sub(r.Renewed)
		}
		if r.Left() || !r.Until.IsZero() && !r.Quiet { // in other records, Host is that of the process that recorded the failure
			d.Host = cmp.Or(host, r.Host)
		}
	case dropped == nil && session.Inc == inc: // the failure has not been recorded yet
		d.Time, d.Host = earliest(session.Ends(s.sessions[pid]), s.now), session.Host
		d.life = lifetime{joined: session.Since, renewed: s.sessions[pid].Stored, lease: session.Lease(), work: session.Work}
	case e.Rev == inc: // the session has expired, which happens a minute after its last renewal
		d.Time, d.Host = earliest(s.written.Add(fabric.DefaultLease), s.now.Add(fabric.DefaultLease-time.Minute)), r.Host
	}
	d.Time = d.Time.UTC()
	d.Removed = foreign == nil && r.Removed && r.Inc == inc
	if !d.Failed {
		d.Reason = ""
	}
	return d
}
