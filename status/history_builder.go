package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/placement"
	"github.com/natsfabric/natsfabric/internal/roster"
	"github.com/natsfabric/natsfabric/internal/seat"
)

// A tale turns the records of a bucket, taken in the order of their revisions, into events.
type tale struct {
	known   bool // the tale has read what was there before the first event; false if the recorder began later
	opened  string
	members *roster.View
	back    map[string]bool            // the members at the time when the bucket was lost, until they are in the next bucket
	terms   map[string]*term           // the last term of each election
	led     map[uint64]map[string]bool // the elections whose last term is that of an incarnation
	ended   []*term                    // the terms that ended last; a later record may say that they ended earlier
	groups  map[string]Group
	guests  map[uint64]bool // the incarnations that did a job at the moment where the tale begins, and still had their PIDs

	gaps      map[uint64][]gap     // by incarnation
	outage    outage               // the last one
	ends      map[termID]time.Time // when terms ended; nil if nobody asks
	unsettled bool                 // the records have ended, and the tale goes on with what the bucket shows

	// events have not been handed out yet, because a later record may still correct them. The oldest is first.
	events []Event
}

// A term is the last record of an election that named a leader.
type term struct {
	name         string
	claim        lease.ClaimRecord
	token        uint64
	began, ended time.Time         // on the server's clock; ended is zero while the term lasts
	back         time.Time         // when its leader had a lease again, if it had lost it during the term
	failed       bool              // the leader has gone, and had not given the term back
	last         lease.ClaimRecord // the newest record of the election
}

type termID struct {
	name   string
	number uint64
}

func newTale() *tale {
	return &tale{
		members: &roster.View{}, terms: map[string]*term{}, led: map[uint64]map[string]bool{}, groups: map[string]Group{}, gaps: map[uint64][]gap{},
		guests: map[uint64]bool{},
	}
}

// take reads a record, and adds what happened to t.events: nothing if the record is not the fabric's.
func (t *tale) take(p kv.Past) {
	p.Stored = p.Stored.UTC()
	group, isGroup := strings.CutPrefix(p.Key, groupViews)
	election, isElection := strings.CutPrefix(p.Key, lease.KeyElection(""))
	var events []Event
	switch {
	case p.Value == nil:
	case p.Key == kv.KeyOpen:
		events = t.open(p)
	case p.Key == lease.KeyView(lease.RosterMembers):
		t.view(p)
	case isGroup:
		events = t.divide(group, p)
	case isElection:
		t.lead(election, p)
	case strings.HasPrefix(p.Key, strings.TrimSuffix(lease.PIDs, "*")):
		t.died(p)
	default:
		t.lapsed(p)
	}
	for _, e := range events {
		e.Time = p.Stored
		t.tell(e)
	}
}

// tell adds an event behind those that are not later.
func (t *tale) tell(e Event) {
	i := len(t.events)
	for i > 0 && t.events[i-1].Time.After(e.Time) {
		i--
	}
	e.Unsettled = t.unsettled
	t.events = slices.Insert(t.events, i, e)
}

// retract removes the events that match from those that have not been handed out, and returns them.
func (t *tale) retract(match func(Event) bool) (removed []Event) {
	t.events = slices.DeleteFunc(t.events, func(e Event) bool {
		if match(e) {
			removed = append(removed, e)
			return true
		}
		return false
	})
	return removed
}

// open notices that the records are of another bucket than before.
func (t *tale) open(p kv.Past) []Event {
	created := kv.CreatedOf(p.Entry)
	before := t.opened
	if created == "" || created == before {
		return nil
	}
	t.opened = created
	if before == "" {
		return nil
	}
	t.back = map[string]bool{}
	for _, m := range t.members.Members {
		t.back[m.PID] = true
	}
	t.members = &roster.View{}
	return []Event{{Type: Lost, Text: "the bucket was lost and made anew; nothing was granted for one lease"}}
}

// view compares two lists of members.
func (t *tale) view(p kv.Past) {
	v, err := roster.ParseView(p.Entry)
	if err != nil {
		return
	}
	before := t.members
	defer func() { t.members = v }()
	if before.Epoch == 0 && v.Epoch > 1 && !t.known && t.back == nil {
		t.tell(Event{Type: Began, Time: p.Stored, Text: fmt.Sprintf("the recorder began; members: %s", pids(v.Members))})
		return
	}
	if before.Epoch != 0 && before.Token <= v.Token && v.Epoch > before.Epoch+1 {
		t.tell(Event{Type: Missing, Time: p.Stored, Text: fmt.Sprintf("lists of members that were not recorded: %d", v.Epoch-before.Epoch-1)})
	}
	for s := range roster.Steps(before, v, func(_, _ *roster.Member) bool { return false }) {
		switch m := s.Member; {
		case s.Kind == roster.Joined && t.back[m.PID]: // the member was here all the time: only the bucket is new
			delete(t.back, m.PID)
		case s.Kind == roster.Joined:
			t.tell(Event{
				Type: Joined, Time: p.Stored, PID: fabric.PID(m.PID), Incarnation: m.Inc, Host: m.Host,
				Text: fmt.Sprintf("%s joined on %s%s", m.PID, m.Host, metaText(m.Meta)),
			})
		case s.Kind == roster.Departed:
			reason := cmp.Or(reasons[s.Departure.By], reasons[0])
			if _, back := v.Find(m.PID); back && s.Departure.By == 0 { // only the missed record of its end said why
				reason = "it came back without having left"
			}
			t.depart(m.PID, m.Inc, gap{from: p.Stored, left: !s.Departure.Failed}, reason)
		}
	}
}

// ledBy returns the names of the elections whose last term is that of an incarnation, each with a space before and
// after it.
func (t *tale) ledBy(inc uint64) string {
	var names strings.Builder
	for name := range t.led[inc] {
		names.WriteString(" " + name)
	}
	return names.String() + " "
}

func pids(members []*roster.Member) string {
	if len(members) > 8 {
		return fmt.Sprint(len(members))
	}
	var names []string
	for _, m := range members {
		names = append(names, m.PID)
	}
	return strings.Join(names, ", ")
}

func metaText(meta map[string]string) string {
	var pairs []string
	for k, v := range meta {
		pairs = append(pairs, k+"="+v)
	}
	if len(pairs) == 0 {
		return ""
	}
	slices.Sort(pairs)
	return " (" + strings.Join(pairs, " ") + ")"
}

// lead compares two claims of an election.
func (t *tale) lead(name string, p kv.Past) {
	r, err := lease.ParseClaim(p.Entry)
	if err != nil {
		return
	}
	before := cmp.Or(t.terms[name], &term{name: name, ended: p.Stored})
	events, isJob := jobEvent(name, before.last, r)
	for _, e := range events {
		e.Time = p.Stored
		t.tell(e)
	}
	before.last, t.terms[name] = r, before
	switch h := r.Holder(p.Rev); {
	case !r.Held():
		if r.Term != before.claim.Term { // the recorder has missed the beginning of the term
			t.forget(before, p.Stored)
			before = &term{name: name, claim: r, last: r, began: p.Stored}
			t.terms[name] = before
		}
		t.release(before, r, p.Stored)
		t.forget(before, p.Stored)
	case h.Token != before.token:
		l := &term{name: name, claim: r, last: r, token: h.Token, began: p.Stored}
		if !isJob {
			t.begin(before, l)
		}
		t.forget(before, p.Stored)
		if t.terms[name] = l; t.led[r.Inc] == nil {
			t.led[r.Inc] = map[string]bool{}
		}
		t.led[r.Inc][name] = true
	}
}

// forget notes that a term is no longer the last record of its election. The recorder misses a record that is replaced
// before it is copied. If it has missed the end of the term, the term ended at this moment at the latest.
func (t *tale) forget(l *term, at time.Time) {
	if l.ended.IsZero() {
		t.close(l, at)
	}
	if delete(t.led[l.claim.Inc], l.name); len(t.led[l.claim.Inc]) == 0 {
		delete(t.led, l.claim.Inc)
	}
}

// close notes when a term ended. It reports whether the tale has told of that end: the term did not outlast a lapse.
func (t *tale) close(l *term, at time.Time) (told bool) {
	if l.ended.IsZero() {
		t.ended = append(t.ended[max(len(t.ended)-heldBack, 0):], l)
	}
	if l.ended = at; t.ends != nil {
		t.ends[termID{l.name, l.claim.Term}] = at
	}
	return at.Before(l.back.Add(instant)) && len(t.retract(func(e Event) bool { return e.Token == l.token && e.Time.Equal(l.back) })) > 0
}

// begin tells of a new term.
func (t *tale) begin(before, l *term) {
	e := l.event(l.began)
	if before.failed || before.ended.IsZero() {
		e.Before = fabric.PID(before.claim.PID)
	}
	if e.Before != "" && e.Before != e.PID {
		e.Text += ", after " + string(e.Before)
	}
	if before.failed && before.claim.Inc != l.claim.Inc && l.began.Sub(before.ended) < instant { // an ordinary takeover is one line
		t.retract(func(o Event) bool {
			return o.Type == Leader && o.Name == l.name && o.PID == "" && o.Time.Equal(before.ended)
		})
	}
	t.tell(e)
}

// event returns the event that the leader of a term leads from a moment on.
func (l *term) event(at time.Time) Event {
	return Event{
		Type: Leader, Time: at, Name: l.name, PID: fabric.PID(l.claim.PID), Incarnation: l.claim.Inc, Term: l.claim.Term, Token: l.token,
		Text: fmt.Sprintf("%s leads %s, term %d", l.claim.PID, l.name, l.claim.Term),
	}
}

// release tells that a leader gave its term back with the record r. It may have had to wait for the server. Then the
// two records of the term tell how long it lasted, on the leader's clock.
func (t *tale) release(l *term, r lease.ClaimRecord, stored time.Time) {
	if !l.ended.IsZero() {
		return
	}
	at := l.began.Add(r.Since.Sub(l.claim.Since))
	if at.Before(l.began) || stored.Sub(at) < instant {
		at = stored
	}
	if t.close(l, at) || l.claim.Job != nil {
		return
	}
	if at.Before(l.back) { // the event that the leader was back has been handed out
		at = stored
	}
	e := l.vacancy(at, l.claim.PID+" gave it back")
	if r.To != "" {
		e.Text = fmt.Sprintf("%s gave %s to %s", l.claim.PID, l.name, r.To)
	}
	t.tell(e)
}

// divide compares how a group divided its work.
func (t *tale) divide(name string, p kv.Past) []Event {
	v, err := roster.ParseView(p.Entry)
	if err != nil {
		return nil
	}
	g := groupOf(name, placement.DivisionOf(v))
	before := t.groups[name]
	t.groups[name] = g
	has := func(a, b Holder) bool { return a.PID == b.PID && a.Indices == b.Indices }
	if before.Total == g.Total && slices.EqualFunc(holding(before), holding(g), has) {
		return nil
	}
	if g.Partitions { // they move in many small steps, of which only the last is told
		t.retract(func(e Event) bool { return e.Type == Balanced && e.Name == name && p.Stored.Sub(e.Time) < instant })
	}
	return []Event{{Type: Balanced, Name: name, Group: &g, Text: g.String()}}
}

// About reports whether the event is about a member, an election, a limit or a group with this name. The end of a leader is about
// its elections, too.
func (e Event) About(name string) bool {
	if e.Type == Lost || e.Type == Missing || e.Type == Began || e.Name == name || strings.Contains(e.led, " "+name+" ") {
		return true
	}
	if limit, _, ok := seat.Parse(e.Name); ok && limit == name {
		return true
	}
	if limit, ok := seat.CallOf(string(e.PID)); ok && limit == name {
		return true
	}
	if e.Group != nil {
		return slices.ContainsFunc(e.Group.Members, func(h Holder) bool { return string(h.PID) == name })
	}
	return string(e.PID) == name || e.Lapse != nil && slices.Contains(e.Lapse.Members, fabric.PID(name)) || string(e.Before) == name
}
