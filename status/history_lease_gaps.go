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
	// outageRecordDelay is for how long after the end of an outage records still tell of it.
	outageRecordDelay = 2 * time.Minute
	// timeTolerance is a difference of two times that nobody asks about.
	timeTolerance = time.Second
)

// A leaseGap is a time in which an incarnation had no lease.
type leaseGap struct {
	from, to time.Time // to is zero if the incarnation is over
	why      kv.Trouble
	left     bool
	resumed  bool // nobody was able to end the incarnation meanwhile
}

// An outage is a time in which no member could end another.
type outage struct {
	leaseGap
	noted time.Time
}

// gapAt returns the gap of an incarnation that a moment lies in. t may be nil.
func (b *historyBuilder) gapAt(inc uint64, moment time.Time) (leaseGap, bool) {
	if b == nil {
		return leaseGap{}, false
	}
	for _, g := range b.gaps[inc] {
		if !moment.Before(g.from) && (g.to.IsZero() || moment.Before(g.to)) {
			return g, true
		}
	}
	return leaseGap{}, false
}

// termEnd returns when a term ended, and reports whether that was before a moment. t may be nil.
func (b *historyBuilder) termEnd(name string, number uint64, moment time.Time) (time.Time, bool) {
	if b == nil {
		return time.Time{}, false
	}
	end, known := b.termEnds[termID{name, number}]
	return end, known && !moment.Before(end)
}

// applyPIDRecord reads the claim of a PID. If it says that an incarnation is over, the terms of that incarnation end.
func (b *historyBuilder) applyPIDRecord(p kv.Past) {
	r, err := lease.ParsePID(p.Entry)
	if err != nil || r.Held() {
		return
	}
	g := leaseGap{from: earliest(r.Until, p.Stored).UTC(), left: r.Left()}
	switch {
	case r.Quiet:
		b.outage = outage{g, p.Stored}
	case !g.left && r.Until.IsZero() && p.Stored.Sub(b.outage.noted) < outageRecordDelay:
		// Its session was gone, so the process had been silent for long. If it had lived through the outage, it would
		// have ended the others.
		g.from, g.why = b.outage.from, b.outage.why
	}
	reason := failureReasons[0]
	if r.Until.After(p.Stored.Add(timeTolerance)) {
		reason = "its process has ended"
	}
	b.emitDeparture(r.PID, r.Inc, g, reason)
}

// emitDeparture tells, once, that an incarnation is over.
func (b *historyBuilder) emitDeparture(pid string, inc uint64, g leaseGap, reason string) {
	if i := slices.IndexFunc(b.gaps[inc], func(g leaseGap) bool { return g.to.IsZero() }); i >= 0 {
		if told := b.gaps[inc][i]; told.from.Sub(g.from) > timeTolerance {
			b.gaps[inc][i] = g
			b.backdateDeparture(pid, inc, told.from, g.from)
		}
		return
	}
	e := Event{Type: Left, Time: g.from, PID: fabric.PID(pid), Incarnation: inc, Text: pid + " left", led: b.ledBy(inc)}
	how := "left"
	if !g.left {
		e.Type, e.Reason, e.Text, how = Failed, reason, pid+" failed: "+reason+b.holdingsText(inc), "failed"
	}
	m, listed := b.members.Find(pid)
	if listed = listed && m.Inc == inc; listed {
		e.Host = m.Host
		b.emit(e)
	}
	if listed || e.led != " " { // a guest that leads nothing is forgotten at once
		b.gaps[inc] = append(b.gaps[inc], g)
	}
	for _, t := range b.openTermsOf(inc) {
		b.failTerm(t, g.from, pid+" "+how)
	}
}

// holdingsText returns the end of a sentence that says what an incarnation has in its groups, or "".
func (b *historyBuilder) holdingsText(inc uint64) string {
	var parts []string
	for name, g := range b.groups {
		for _, h := range activeHolders(g) {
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

// backdateDeparture moves the end of an incarnation, and of its terms, to an earlier time. A list of members says only when
// somebody noticed the end, which may be days later.
func (b *historyBuilder) backdateDeparture(pid string, inc uint64, told, at time.Time) {
	for _, e := range b.retract(func(e Event) bool {
		return e.Time.Equal(told) && (e.Type == Failed && e.Incarnation == inc || e.Type == Leader && e.PID == "" && string(e.Before) == pid)
	}) {
		if e.Time = at; e.Type == Failed {
			e.Reason, e.Text = failureReasons[0], strings.Replace(e.Text, ": "+e.Reason, ": "+failureReasons[0], 1)
		}
		b.emit(e)
	}
	for name := range b.electionsByInc[inc] {
		if t := b.terms[name]; t.ended.Equal(told) {
			t.ended = at
		}
	}
}

// openTermsOf returns the terms of an incarnation that are not known to have ended, in the order of their names.
func (b *historyBuilder) openTermsOf(inc uint64) (terms []*term) {
	for _, name := range slices.Sorted(maps.Keys(b.electionsByInc[inc])) {
		if t := b.terms[name]; t.claim.Inc == inc && t.ended.IsZero() {
			terms = append(terms, t)
		}
	}
	return terms
}

// failTerm tells that a term ended at a moment, and why.
func (b *historyBuilder) failTerm(t *term, at time.Time, why string) {
	b.setTermEnd(t, newest(at, t.began))
	if t.failed = true; t.claim.Job == nil {
		b.emit(t.vacancyEvent(t.ended, why))
	}
}

// vacancyEvent returns the event that nobody leads after a term.
func (t *term) vacancyEvent(at time.Time, why string) Event {
	return Event{Type: Leader, Time: at, Name: t.name, Term: t.claim.Term, Before: fabric.PID(t.claim.PID), Text: "nobody leads " + t.name + ": " + why}
}

// applyLapse reads what a process says of a time without a lease.
func (b *historyBuilder) applyLapse(p kv.Past) {
	r, err := lease.ParseLapse(p.Entry)
	if err != nil || r.To.After(p.Stored.Add(timeTolerance)) {
		return
	}
	g := leaseGap{from: r.From, to: r.To, why: r.Why, resumed: r.Resumed}
	b.gaps[r.Inc] = append(b.gaps[r.Inc], g)
	if r.Resumed {
		b.outage = outage{g, p.Stored}
	}
	led, why := b.ledBy(r.Inc), "the lease of "+r.PID+" ran out"
	// A term that was given back or taken over before this record came has ended with the lease.
	late := slices.DeleteFunc(slices.Clone(b.recentlyEnded), func(t *term) bool {
		return t.claim.Inc != r.Inc || !t.began.Before(r.From) || t.ended.Before(r.From.Add(-timeTolerance)) || t.failed && t.ended.Before(r.From.Add(timeTolerance))
	})
	ends := map[termID]time.Time{}
	for _, t := range late {
		ends[termID{t.name, t.claim.Term}] = t.ended
	}
	b.retract(func(e Event) bool {
		return e.Type == Leader && e.PID == "" && e.Time.Equal(ends[termID{e.Name, e.Term}])
	})
	for _, t := range late {
		b.failTerm(t, earliest(r.From, t.ended), why)
		led += t.name + " "
	}
	for _, t := range b.openTermsOf(r.Inc) {
		switch {
		case !t.began.Before(r.From):
		case !r.Resumed:
			b.failTerm(t, r.From, why)
		case t.claim.Job == nil: // the term is about to be given back, or it outlasts the lapse
			t.resumedAt = newest(r.To, p.Stored)
			e := t.leaderEvent(t.resumedAt)
			e.Text += ", again"
			b.emit(t.vacancyEvent(r.From, why))
			b.emit(e)
		}
	}
	b.emitLapse(r.PID, r.Inc, g, led)
}

// lapseReasons say why a process had no lease.
var lapseReasons = map[kv.Trouble]string{
	kv.NoTrouble:  "the process or the server stood still",
	kv.Away:       "no connection to the server",
	kv.Unanswered: "the server took no writes, as with a full disk",
	kv.NoRoom:     "JetStream had reached a limit of its storage",
	kv.Denied:     "the server did not permit the writes",
	kv.Unserved:   "no server had the bucket, or led it",
}

// emitLapse tells that a process had no lease. Processes that had the same trouble at the same time are one event.
func (b *historyBuilder) emitLapse(pid string, inc uint64, g leaseGap, led string) {
	e := Event{Type: Lapsed, Time: g.from, Until: g.to, PID: fabric.PID(pid), Incarnation: inc, Reason: lapseReasons[g.why], led: led}
	e.Lapse = &Lapse{Members: []fabric.PID{e.PID}}
	for _, o := range b.retract(func(o Event) bool {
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
	if g.why == kv.Away && g.resumed && len(e.Lapse.Members) >= len(b.members.Members) {
		why = "the server was away"
	}
	e.Text = fmt.Sprintf("%s had no lease for %s: %s", who, span(e.Until.Sub(e.Time)), why)
	if g.to.IsZero() {
		e.Text = fmt.Sprintf("the lease of %s ran out: %s", who, why)
	}
	b.emit(e)
	// The cause stands before what follows from it.
	for _, o := range b.retract(func(o Event) bool { return o.Type == Leader && o.Time.Equal(e.Time) }) {
		b.emit(o)
	}
}

// addUnrecorded tells of the members that have no lease in f, the present, although no record says so. Nobody was there
// to write it, or the server takes no writes.
func (b *historyBuilder) addUnrecorded(f *Fabric) {
	b.unsettled = true
	for _, d := range f.Gone {
		if m, listed := b.members.Find(string(d.PID)); !listed || m.Inc != d.Incarnation || !d.Failed {
			continue
		}
		g := leaseGap{from: d.Time, why: d.trouble}
		if d.trouble == kv.NoTrouble {
			b.emitDeparture(string(d.PID), d.Incarnation, g, d.Reason)
			continue
		}
		b.gaps[d.Incarnation] = append(b.gaps[d.Incarnation], g)
		b.emitLapse(string(d.PID), d.Incarnation, g, b.ledBy(d.Incarnation))
		for _, t := range b.openTermsOf(d.Incarnation) {
			b.failTerm(t, d.Time, "the lease of "+string(d.PID)+" ran out")
		}
	}
	for _, e := range f.Elections { // its leader was a guest
		if t := b.terms[e.Name]; e.Lost != "" && !e.Ended.IsZero() && t != nil && t.claim.Term == e.Term && t.ended.IsZero() {
			b.emitDeparture(string(e.Lost), t.claim.Inc, leaseGap{from: e.Ended}, failureReasons[0])
		}
	}
}
