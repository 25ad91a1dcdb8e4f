package status

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// Nothing can be written while the server is unavailable. A lease that expires during an outage is
// therefore recorded afterwards, in a record that states the time. The methods in this file apply such
// records, and move events to the time at which they happened.

const (
	// outageRecordDelay is how long after an outage records about it may still be written.
	outageRecordDelay = 2 * time.Minute
	// timeTolerance is the difference below which two times count as simultaneous.
	timeTolerance = time.Second
)

// A leaseGap is a period in which an incarnation had no lease.
type leaseGap struct {
	from, to    time.Time // to is zero if the incarnation is over
	why         kv.Trouble
	leftCleanly bool
	resumed     bool // the incarnation survived, because no other member could declare it failed
}

// A pastOutage is a period in which no member could declare another one failed.
type pastOutage struct {
	leaseGap
	noted time.Time
}

// gapAt returns the incarnation's gap that contains moment. b may be nil.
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

// termEnd returns when a term ended, and reports whether it had ended by moment. b may be nil.
func (b *historyBuilder) termEnd(name string, number uint64, moment time.Time) (time.Time, bool) {
	if b == nil {
		return time.Time{}, false
	}
	end, known := b.termEnds[termID{name, number}]
	return end, known && !moment.Before(end)
}

// applyPIDRecord emits a departure if the record says that an incarnation has ended.
func (b *historyBuilder) applyPIDRecord(p kv.Past) {
	r, err := lease.ParsePID(p.Entry)
	if err != nil || r.Held() {
		return
	}
	g := leaseGap{from: earliest(r.Until, p.Stored).UTC(), leftCleanly: r.Left()}
	switch {
	case r.Quiet:
		b.outage = pastOutage{g, p.Stored}
	case !g.leftCleanly && r.Until.IsZero() && p.Stored.Sub(b.outage.noted) < outageRecordDelay:
		// Its session had expired, so the process had been silent for a long time. It did not survive the
		// outage, or it would have recorded the failures of the others. So it failed when the outage began.
		g.from, g.why = b.outage.from, b.outage.why
	}
	reason := failureReasons[0]
	if r.Until.After(p.Stored.Add(timeTolerance)) {
		reason = "its process exited"
	}
	b.emitProgramFailure(r, p)
	b.emitDeparture(r.PID, r.Inc, g, reason)
}

// emitDeparture emits the departure of an incarnation and ends its terms. If the departure is known
// already, it only corrects the time.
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
	if !g.leftCleanly {
		e.Type, e.Reason, e.Text, how = Failed, reason, pid+" failed: "+reason+b.holdingsText(inc), "failed"
	}
	m, listed := b.members.Find(pid)
	listed = listed && m.Inc == inc
	if listed && !lease.IsRemoval(m.Meta) { // the removal has had its event
		e.Host = m.Host
		b.emit(e)
	}
	if listed || e.led != " " { // an unlisted process without terms is of no further interest
		b.gaps[inc] = append(b.gaps[inc], g)
	}
	for _, t := range b.openTermsOf(inc) {
		b.failTerm(t, g.from, pid+" "+how)
	}
}

// holdingsText returns a clause that lists what an incarnation holds in its groups, or "".
func (b *historyBuilder) holdingsText(inc uint64) string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(b.groups)) {
		g := b.groups[name]
		for _, h := range activeHolders(g) {
			if h.Incarnation == inc {
				parts = append(parts, shareText(g, h)+" of group "+name)
			}
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return "; it held " + strings.Join(parts, ", ")
}

// shareText describes what h holds in g, such as "2 partitions" or "indices 0-1".
func shareText(g Group, h Holder) string {
	switch {
	case g.Partitions:
		return plural(h.Count, "partition", "partitions")
	case len(h.Indices) > 20:
		return plural(h.Count, "index", "indices")
	case h.Count == 1:
		return "index " + h.Indices
	}
	return "indices " + h.Indices
}

// backdateDeparture moves a departure and the ends of its terms to an earlier time. A view shows only when
// a failure was noticed, which can be days later.
func (b *historyBuilder) backdateDeparture(pid string, inc uint64, told, at time.Time) {
	for _, e := range b.retract(func(e Event) bool {
		return e.Time.Equal(told) && (e.Type == Failed && e.Incarnation == inc || e.Type == Leader && e.PID == "" && string(e.Before) == pid)
	}) {
		e.Time = at
		if e.Type == Failed {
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

// failTerm ends t at the given time without a resignation, and emits the vacancy.
func (b *historyBuilder) failTerm(t *term, at time.Time, why string) {
	b.setTermEnd(t, newest(at, t.began))
	t.failed = true
	if t.claim.Job == nil {
		b.emit(t.vacancyEvent(t.ended, why))
	}
}

// vacancyEvent returns the event that the election has no leader after t.
func (t *term) vacancyEvent(at time.Time, why string) Event {
	return Event{Type: Leader, Time: at, Name: t.name, Term: t.claim.Term, Before: fabric.PID(t.claim.PID), Text: t.name + " has no leader: " + why}
}

// applyLapse applies the record that a process writes after it has regained its lease.
func (b *historyBuilder) applyLapse(p kv.Past) {
	r, err := lease.ParseLapse(p.Entry)
	if err != nil || r.To.After(p.Stored.Add(timeTolerance)) {
		return
	}
	g := leaseGap{from: r.From, to: r.To, why: r.Why, resumed: r.Resumed}
	b.gaps[r.Inc] = append(b.gaps[r.Inc], g)
	if r.Resumed {
		b.outage = pastOutage{g, p.Stored}
	}
	led, why := b.ledBy(r.Inc), "the lease of "+r.PID+" expired"

	// A term that was resigned or taken over before this record arrived really ended when the lease
	// expired.
	endedLate := slices.DeleteFunc(slices.Clone(b.recentlyEnded), func(t *term) bool {
		ledAtExpiry := t.claim.Inc == r.Inc && t.began.Before(r.From) && !t.ended.Before(r.From.Add(-timeTolerance))
		failedAtExpiry := t.failed && t.ended.Before(r.From.Add(timeTolerance))
		return !ledAtExpiry || failedAtExpiry
	})
	recordedEnds := map[termID]time.Time{}
	for _, t := range endedLate {
		recordedEnds[termID{t.name, t.claim.Term}] = t.ended
	}
	b.retract(func(e Event) bool {
		return e.Type == Leader && e.PID == "" && e.Time.Equal(recordedEnds[termID{e.Name, e.Term}])
	})
	for _, t := range endedLate {
		b.failTerm(t, earliest(r.From, t.ended), why)
		led += t.name + " "
	}

	for _, t := range b.openTermsOf(r.Inc) {
		switch {
		case !t.began.Before(r.From):
		case !r.Resumed:
			b.failTerm(t, r.From, why)
		case t.claim.Job == nil: // the leader either resigns next, or keeps the term
			t.resumedAt = newest(r.To, p.Stored)
			e := t.leaderEvent(t.resumedAt)
			e.Text += ", again"
			b.emit(t.vacancyEvent(r.From, why))
			b.emit(e)
		}
	}
	b.emitLapse(r.PID, r.Inc, g, led)
}

// emitLapse emits a Lapsed event. It merges overlapping lapses into one event, if they have the
// same reason or belong to one outage.
func (b *historyBuilder) emitLapse(pid string, inc uint64, g leaseGap, led string) {
	e := Event{Type: Lapsed, Time: g.from, Until: g.to, PID: fabric.PID(pid), Incarnation: inc, Reason: lapseReasons[g.why], led: led}
	e.Lapse = &Lapse{Members: []fabric.PID{e.PID}}
	if g.resumed { // nobody could end this lease, so the fault was not this member's alone
		e.symptoms = symptomOf(g.why)
	}

	belongsWithE := func(o Event) bool {
		overlaps := (g.to.IsZero() || o.Time.Before(g.to)) && (o.Until.IsZero() || g.from.Before(o.Until))
		oneOutage := e.symptoms != outageSymptoms{} && o.symptoms != outageSymptoms{}
		return o.Type == Lapsed && o.PID != e.PID && overlaps && (o.Reason == e.Reason || oneOutage)
	}
	for _, o := range b.retract(belongsWithE) {
		o.Lapse = &Lapse{Members: append(o.Lapse.Members, e.Lapse.Members...)}
		o.Time, o.Until, o.led = earliest(o.Time, e.Time), newest(o.Until, e.Until), o.led+e.led
		o.symptoms = o.symptoms.plus(e.symptoms)
		e = o
	}
	cause := e.symptoms.cause()
	if cause != kv.NoTrouble {
		e.Reason = lapseReasons[cause]
	}

	who, why := string(e.PID), e.Reason
	if n := len(e.Lapse.Members); n > 1 {
		who = fmt.Sprintf("%d members", n)
	}
	if cause == kv.Away && len(e.Lapse.Members) >= len(b.members.Members) {
		why = "NATS was unreachable"
	}
	e.Text = fmt.Sprintf("%s had no lease for %s: %s", who, span(e.Until.Sub(e.Time)), why)
	if g.to.IsZero() {
		e.Text = fmt.Sprintf("the lease of %s expired: %s", who, why)
	}
	b.emit(e)
	// Emit the vacancies again, so that they come after their cause.
	for _, o := range b.retract(func(o Event) bool { return o.Type == Leader && o.Time.Equal(e.Time) }) {
		b.emit(o)
	}
}

// addUnrecorded emits events for members that have no lease in the current state f, although no record says
// so. Either no member is left to write one, or the server does not accept writes.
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
			b.failTerm(t, d.Time, "the lease of "+string(d.PID)+" expired")
		}
	}
	for _, e := range f.Elections { // leaders that were not members
		if t := b.terms[e.Name]; e.Lost != "" && !e.Ended.IsZero() && t != nil && t.claim.Term == e.Term && t.ended.IsZero() {
			b.emitDeparture(string(e.Lost), t.claim.Inc, leaseGap{from: e.Ended}, failureReasons[0])
		}
	}
}
