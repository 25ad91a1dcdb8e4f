package status

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
)

// Nobody can write that a lease has ended while the server is away. So the records that tell of it come later, and
// state the time. The methods in this file read them, and put events where they belong.

const (
	// aftermath is for how long after the end of an outage records still tell of it.
	aftermath = 2 * time.Minute
	// instant is a difference of two times that nobody asks about.
	instant = time.Second
)

// A gap is a time in which an incarnation had no lease.
type gap struct {
	from, to time.Time // to is zero if the incarnation is over
	why      kv.Trouble
	left     bool
	resumed  bool // nobody was able to end the incarnation meanwhile
}

// An outage is a time in which no member could end another.
type outage struct {
	gap
	noted time.Time
}

// gapAt returns the gap of an incarnation that a moment lies in. t may be nil.
func (t *tale) gapAt(inc uint64, moment time.Time) (gap, bool) {
	if t == nil {
		return gap{}, false
	}
	for _, g := range t.gaps[inc] {
		if !moment.Before(g.from) && (g.to.IsZero() || moment.Before(g.to)) {
			return g, true
		}
	}
	return gap{}, false
}

// endOf returns when a term ended, and reports whether that was before a moment. t may be nil.
func (t *tale) endOf(name string, number uint64, moment time.Time) (time.Time, bool) {
	if t == nil {
		return time.Time{}, false
	}
	end, known := t.ends[termID{name, number}]
	return end, known && !moment.Before(end)
}

// died reads the claim of a PID. If it says that an incarnation is over, the terms of that incarnation end.
func (t *tale) died(p kv.Past) {
	r, err := lease.ParsePID(p.Entry)
	if err != nil || r.Held() {
		return
	}
	g := gap{from: earliest(r.Until, p.Stored).UTC(), left: r.Left()}
	switch {
	case r.Quiet:
		t.outage = outage{g, p.Stored}
	case !g.left && r.Until.IsZero() && p.Stored.Sub(t.outage.noted) < aftermath:
		// Its session was gone, so the process had been silent for long. If it had lived through the outage, it would
		// have ended the others.
		g.from, g.why = t.outage.from, t.outage.why
	}
	reason := reasons[0]
	if r.Until.After(p.Stored.Add(instant)) {
		reason = "its process has ended"
	}
	t.depart(r.PID, r.Inc, g, reason)
}

// depart tells, once, that an incarnation is over.
func (t *tale) depart(pid string, inc uint64, g gap, reason string) {
	if i := slices.IndexFunc(t.gaps[inc], func(g gap) bool { return g.to.IsZero() }); i >= 0 {
		if told := t.gaps[inc][i]; told.from.Sub(g.from) > instant {
			t.gaps[inc][i] = g
			t.antedate(pid, inc, told.from, g.from)
		}
		return
	}
	e := Event{Type: Left, Time: g.from, PID: fabric.PID(pid), Incarnation: inc, Text: pid + " left", led: t.ledBy(inc)}
	how := "left"
	if !g.left {
		e.Type, e.Reason, e.Text, how = Failed, reason, pid+" failed: "+reason+t.heldBy(inc), "failed"
	}
	m, listed := t.members.Find(pid)
	if listed = listed && m.Inc == inc; listed {
		e.Host = m.Host
		t.tell(e)
	}
	if listed || e.led != " " { // a guest that leads nothing is forgotten at once
		t.gaps[inc] = append(t.gaps[inc], g)
	}
	for _, l := range t.termsOf(inc) {
		t.end(l, g.from, pid+" "+how)
	}
}

// heldBy returns the end of a sentence that says what an incarnation has in its groups, or "".
func (t *tale) heldBy(inc uint64) string {
	var parts []string
	for name, g := range t.groups {
		for _, h := range holding(g) {
			if h.Incarnation == inc && (g.Partitions || len(h.Indices) > 20) {
				parts = append(parts, fmt.Sprintf("%d of %s", h.Count, name))
			} else if h.Incarnation == inc {
				parts = append(parts, name+" "+h.Indices)
			}
		}
	}
	if slices.Sort(parts); len(parts) == 0 {
		return ""
	}
	return "; it held " + strings.Join(parts, ", ")
}

// antedate moves the end of an incarnation, and of its terms, to an earlier time. A list of members says only when
// somebody noticed the end, which may be days later.
func (t *tale) antedate(pid string, inc uint64, told, at time.Time) {
	for _, e := range t.retract(func(e Event) bool {
		return e.Time.Equal(told) && (e.Type == Failed && e.Incarnation == inc || e.Type == Leader && e.PID == "" && string(e.Before) == pid)
	}) {
		if e.Time = at; e.Type == Failed {
			e.Reason, e.Text = reasons[0], strings.Replace(e.Text, ": "+e.Reason, ": "+reasons[0], 1)
		}
		t.tell(e)
	}
	for name := range t.led[inc] {
		if l := t.terms[name]; l.ended.Equal(told) {
			l.ended = at
		}
	}
}

// termsOf returns the terms of an incarnation that are not known to have ended, in the order of their names.
func (t *tale) termsOf(inc uint64) (terms []*term) {
	for _, name := range slices.Sorted(maps.Keys(t.led[inc])) {
		if l := t.terms[name]; l.claim.Inc == inc && l.ended.IsZero() {
			terms = append(terms, l)
		}
	}
	return terms
}

// end tells that a term ended at a moment, and why.
func (t *tale) end(l *term, at time.Time, why string) {
	t.close(l, newest(at, l.began))
	if l.failed = true; l.claim.Job == nil {
		t.tell(l.vacancy(l.ended, why))
	}
}

// vacancy returns the event that nobody leads after a term.
func (l *term) vacancy(at time.Time, why string) Event {
	return Event{Type: Leader, Time: at, Name: l.name, Term: l.claim.Term, Before: fabric.PID(l.claim.PID), Text: "nobody leads " + l.name + ": " + why}
}

// lapsed reads what a process says of a time without a lease.
func (t *tale) lapsed(p kv.Past) {
	r, err := lease.ParseLapse(p.Entry)
	if err != nil || r.To.After(p.Stored.Add(instant)) {
		return
	}
	g := gap{from: r.From, to: r.To, why: r.Why, resumed: r.Resumed}
	t.gaps[r.Inc] = append(t.gaps[r.Inc], g)
	if r.Resumed {
		t.outage = outage{g, p.Stored}
	}
	led, why := t.ledBy(r.Inc), "the lease of "+r.PID+" ran out"
	// A term that was given back or taken over before this record came has ended with the lease.
	late := slices.DeleteFunc(slices.Clone(t.ended), func(l *term) bool {
		return l.claim.Inc != r.Inc || !l.began.Before(r.From) || l.ended.Before(r.From.Add(-instant)) || l.failed && l.ended.Before(r.From.Add(instant))
	})
	ends := map[termID]time.Time{}
	for _, l := range late {
		ends[termID{l.name, l.claim.Term}] = l.ended
	}
	t.retract(func(e Event) bool {
		return e.Type == Leader && e.PID == "" && e.Time.Equal(ends[termID{e.Name, e.Term}])
	})
	for _, l := range late {
		t.end(l, earliest(r.From, l.ended), why)
		led += l.name + " "
	}
	for _, l := range t.termsOf(r.Inc) {
		switch {
		case !l.began.Before(r.From):
		case !r.Resumed:
			t.end(l, r.From, why)
		case l.claim.Job == nil: // the term is about to be given back, or it outlasts the lapse
			l.back = newest(r.To, p.Stored)
			e := l.event(l.back)
			e.Text += ", again"
			t.tell(l.vacancy(r.From, why))
			t.tell(e)
		}
	}
	t.tellLapse(r.PID, r.Inc, g, led)
}

// troubles say why a process had no lease.
var troubles = map[kv.Trouble]string{
	kv.NoTrouble:  "the process or the server stood still",
	kv.Away:       "no connection to the server",
	kv.Unanswered: "the server took no writes, as with a full disk",
	kv.NoRoom:     "JetStream had reached a limit of its storage",
	kv.Denied:     "the server did not permit the writes",
	kv.Unserved:   "no server had the bucket, or led it",
}

// tellLapse tells that a process had no lease. Processes that had the same trouble at the same time are one event.
func (t *tale) tellLapse(pid string, inc uint64, g gap, led string) {
	e := Event{Type: Lapsed, Time: g.from, Until: g.to, PID: fabric.PID(pid), Incarnation: inc, Reason: troubles[g.why], led: led}
	e.Lapse = &Lapse{Members: []fabric.PID{e.PID}}
	for _, o := range t.retract(func(o Event) bool {
		return o.Type == Lapsed && o.Reason == e.Reason && o.PID != e.PID && (g.to.IsZero() || o.Time.Before(g.to)) && (o.Until.IsZero() || g.from.Before(o.Until))
	}) {
		o.Lapse = &Lapse{Members: append(o.Lapse.Members, e.Lapse.Members...)}
		o.Time, o.Until, o.led = earliest(o.Time, e.Time), newest(o.Until, e.Until), o.led+e.led
		e = o
	}
	who, why := string(e.PID), e.Reason
	if n := len(e.Lapse.Members); n > 1 {
		who = fmt.Sprintf("%d members", n)
	}
	if g.why == kv.Away && g.resumed && len(e.Lapse.Members) >= len(t.members.Members) {
		why = "the server was away"
	}
	e.Text = fmt.Sprintf("%s had no lease for %s: %s", who, span(e.Until.Sub(e.Time)), why)
	if g.to.IsZero() {
		e.Text = fmt.Sprintf("the lease of %s ran out: %s", who, why)
	}
	t.tell(e)
	// The cause stands before what follows from it.
	for _, o := range t.retract(func(o Event) bool { return o.Type == Leader && o.Time.Equal(e.Time) }) {
		t.tell(o)
	}
}

// unrecorded tells of the members that have no lease in f, the present, although no record says so. Nobody was there
// to write it, or the server takes no writes.
func (t *tale) unrecorded(f *Fabric) {
	t.unsettled = true
	for _, d := range f.Gone {
		if m, listed := t.members.Find(string(d.PID)); !listed || m.Inc != d.Incarnation || !d.Failed {
			continue
		}
		g := gap{from: d.Time, why: d.trouble}
		if d.trouble == kv.NoTrouble {
			t.depart(string(d.PID), d.Incarnation, g, d.Reason)
			continue
		}
		t.gaps[d.Incarnation] = append(t.gaps[d.Incarnation], g)
		t.tellLapse(string(d.PID), d.Incarnation, g, t.ledBy(d.Incarnation))
		for _, l := range t.termsOf(d.Incarnation) {
			t.end(l, d.Time, "the lease of "+string(d.PID)+" ran out")
		}
	}
	for _, e := range f.Elections { // its leader was a guest
		if l := t.terms[e.Name]; e.Lost != "" && !e.Ended.IsZero() && l != nil && l.claim.Term == e.Term && l.ended.IsZero() {
			t.depart(string(e.Lost), l.claim.Inc, gap{from: e.Ended}, reasons[0])
		}
	}
}
