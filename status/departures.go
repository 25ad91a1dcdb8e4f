package status

import (
	"cmp"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// addDepartures adds the processes that went lately and have not come back.
func (s *snapshot) addDepartures(f *Fabric) {
	told := map[string]bool{}
	for _, d := range f.Gone {
		told[string(d.PID)] = true
	}
	for _, d := range slices.Backward(s.members.Gone) {
		if _, here := s.members.Find(d.PID); here || told[d.PID] {
			continue
		}
		told[d.PID] = true
		r, err := lease.ParsePID(s.claims[d.PID])
		if err != nil || r.Held() && s.claims[d.PID].Rev > d.Inc { // the claim was removed after a week, or its new holder is about to join
			continue
		}
		one := s.departure(d.PID, d.Inc, d.By, "")
		if d.By != 0 { // the member was missed before its lease ran out
			one.Time = earliest(s.viewStored, one.Time)
		}
		if one.Failed = d.Failed; !d.Failed {
			one.Reason = ""
		}
		f.Gone = append(f.Gone, one)
	}
	slices.SortStableFunc(f.Gone, func(a, b Departure) int { return b.Time.Compare(a.Time) })
}

// failureReasons say what showed that a member had failed.
var failureReasons = map[roster.Sign]string{
	0:              "it did not renew its lease",
	roster.Closed:  "its connection was closed",
	roster.Dropped: "the server closed its connection",
	roster.Unheard: "the server could no longer reach it",
}

// departure returns how an incarnation ended, as far as its records tell.
func (s *snapshot) departure(pid string, inc uint64, by roster.Sign, host string) Departure {
	d := Departure{PID: fabric.PID(pid), Incarnation: inc, Host: host, Failed: true, Reason: cmp.Or(failureReasons[by], failureReasons[0])}
	e := s.claims[pid]
	r, foreign := lease.ParsePID(e)
	session, dropped := lease.ParseSession(s.sessions[pid])
	switch g, told := s.history.gapAt(inc, s.now); {
	case told:
		d.Time, d.Failed, d.trouble = g.from, !g.left, g.why
	case foreign != nil:
	case s.past && r.Held(): // it was missed before its lease ran out
		d.Time, d.Host = s.viewStored, r.Host
	case !r.Held():
		d.Time, d.Failed = earliest(r.Until, e.Stored), !r.Left()
		if r.Left() || !r.Until.IsZero() && !r.Quiet { // other records name the host of the process that noted the end
			d.Host = cmp.Or(host, r.Host)
		}
	case dropped == nil && session.Inc == inc: // nobody has noted the end yet
		d.Time, d.Host = earliest(session.Ends(s.sessions[pid]), s.now), session.Host
	case e.Rev == inc: // the server drops a session a minute after its last renewal
		d.Time, d.Host = earliest(s.written.Add(fabric.DefaultLease), s.now.Add(fabric.DefaultLease-time.Minute)), r.Host
	}
	if d.Time = d.Time.UTC(); !d.Failed {
		d.Reason = ""
	}
	return d
}
