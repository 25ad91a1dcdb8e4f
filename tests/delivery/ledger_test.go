package delivery

import (
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

const clock = "04:05.000"

// A ledger records every call, every handled message and every report. It is safe for concurrent
// use.
type ledger struct {
	mu       sync.Mutex
	all      []*process
	alive    []*process
	listed   map[pair]bool // the sender's view has listed the receiver
	messages []*message    // by ID, from 1
	handled  map[*process][]uint64
	reports  map[report]int

	joined      map[*process]time.Time
	left        map[*process]time.Time // when an orderly Leave has returned
	lapses      map[*process][]lapse
	givenUp     map[report]bool        // the sender has left, and has logged that the member was disconnected
	alarmed     map[*process]time.Time // the last event MissedBroadcasts
	leftInBreak map[*process]bool      // its Leave has run while a route was broken
}

// A lapse is a time without a lease. Its end is zero while it lasts.
type lapse struct{ begin, end time.Time }

// viewDelay is the longest that the test expects a view to lag behind a join or a lease.
const viewDelay = 10 * time.Second

type pair struct{ from, to *process }

// A report is an Undeliverable. Its id is 0 if it may stand for any broadcast.
type report struct {
	from *process
	to   fabric.PID
	id   uint64
}

type message struct {
	from     *process
	producer *producer
	to       fabric.PID
	at       time.Time
	owedTo   []*process // the receivers that the sender's view has listed at some time
	unlisted []*process // the other members among the receivers
	failed   bool       // its call has returned an error, so it may arrive at any time or never
	refused  bool       // its call has given up on the busy receiver
}

func newLedger() *ledger {
	return &ledger{
		listed: map[pair]bool{}, handled: map[*process][]uint64{}, reports: map[report]int{},
		joined: map[*process]time.Time{}, left: map[*process]time.Time{}, lapses: map[*process][]lapse{}, givenUp: map[report]bool{},
		alarmed: map[*process]time.Time{}, leftInBreak: map[*process]bool{},
	}
}

func (l *ledger) add(p *process) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, p)
	l.alive = append(l.alive, p)
	l.joined[p] = time.Now()
}

func (l *ledger) remove(p *process) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.alive = slices.DeleteFunc(l.alive, func(other *process) bool { return other == p })
}

func (l *ledger) running() []*process {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.alive)
}

func (l *ledger) leave(p *process) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.left[p] = time.Now()
}

func (l *ledger) leaveInBreak(p *process) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.leftInBreak[p] = true
}

func (l *ledger) giveUp(from *process, to fabric.PID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.givenUp[report{from: from, to: to}] = true
}

func (l *ledger) alarm(p *process) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.alarmed[p] = time.Now()
}

func (l *ledger) loseLease(p *process) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lapses[p] = append(l.lapses[p], lapse{begin: time.Now()})
}

func (l *ledger) regainLease(p *process) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.lapses[p] {
		if lapse := &l.lapses[p][i]; lapse.end.IsZero() {
			lapse.end = time.Now()
		}
	}
}

// begin returns the ID for a call.
func (l *ledger) begin(from *producer, to fabric.PID) uint64 {
	view := from.node.View()
	l.mu.Lock()
	defer l.mu.Unlock()

	m := &message{from: from.process, producer: from, to: to, at: time.Now()}
	for _, p := range l.alive {
		key := pair{from: m.from, to: p}
		l.listed[key] = l.listed[key] || slices.ContainsFunc(view.Members, func(member fabric.Member) bool {
			return member.PID == p.node.PID() && member.Incarnation == p.node.Incarnation()
		})
		switch {
		case p == m.from || to != fabric.Everyone && to != p.node.PID():
		case l.listed[key]:
			m.owedTo = append(m.owedTo, p)
		case p.isMember:
			m.unlisted = append(m.unlisted, p)
		}
	}
	l.messages = append(l.messages, m)
	return uint64(len(l.messages))
}

func (l *ledger) refuse(id uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.messages[id-1].refused = true
}

// end records the result of a call. A broadcast in parts can fail for some members only.
func (l *ledger) end(id uint64, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	m := l.messages[id-1]

	var joined interface {
		error
		Unwrap() []error
	}
	if _, perMember := errors.AsType[fabric.Undeliverable](err); !perMember || !errors.As(err, &joined) {
		m.failed = err != nil
		return
	}
	for _, one := range joined.Unwrap() {
		u, ok := errors.AsType[fabric.Undeliverable](one)
		m.failed = m.failed || !ok
		l.reports[report{from: m.from, to: u.To, id: id}]++
	}
}

func (l *ledger) handle(p *process, id uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.handled[p] = append(l.handled[p], id)
}

func (l *ledger) hasHandled(p *process, id uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Contains(l.handled[p], id)
}

func (l *ledger) report(from *process, to fabric.PID, id uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.reports[report{from: from, to: to, id: id}]++
}

// An arrival is a message at a PID, whichever process had that.
type arrival struct {
	pid fabric.PID
	id  uint64
}

// check fails the test for duplicates, late messages, silent losses and refused sends.
func (l *ledger) check(t *testing.T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	faults := 0
	fail := func(what string, id uint64, p *process) {
		faults++
		if m := l.messages[id-1]; faults <= 10 {
			t.Errorf("message %d from %s to %s, sent at %s, %s at %s", id, m.from.name, m.to, m.at.Format(clock), what, p.name)
		}
	}

	arrived := l.checkArrivals(fail)
	owed, reported := l.checkLosses(arrived, fail)
	t.Logf("%d messages were owed, and %d of them were lost with a report; %d faults", owed, reported, faults)
	if owed < 100 {
		t.Errorf("only %d messages were owed, want enough to find a fault", owed)
	}
}

// isOwed reports whether the guarantee covers m at p. It also covers a member that was reconnecting
// when the sender joined, unless that member has lost its lease in the same outage.
func (l *ledger) isOwed(m *message, p *process) bool {
	if slices.Contains(m.owedTo, p) {
		return true
	}
	joinedEarlier := l.joined[p].Before(m.from.began)
	return slices.Contains(m.unlisted, p) && joinedEarlier && !l.lacksLease(p, m.from.began, m.at.Add(viewDelay))
}

// mayEndInSilence reports whether the end of its sender excuses the loss of m at p. After an
// orderly end, only a broadcast may be lost, at a member that was logged or had no lease, or
// during a broken route. See mustAlarm.
func (l *ledger) mayEndInSilence(m *message, p *process) bool {
	left, orderly := l.left[m.from]
	if !orderly {
		return !slices.Contains(l.alive, m.from)
	}
	logged := l.givenUp[report{from: m.from, to: p.node.PID()}]
	return m.to == fabric.Everyone && (logged || l.leftInBreak[m.from] || l.lacksLease(p, m.at, left))
}

// startTime is how long after its Join a member may lose a broadcast without an event.
const startTime = 1500 * time.Millisecond

// mustAlarm reports whether p must get MissedBroadcasts if m neither arrives nor is reported.
func (l *ledger) mustAlarm(m *message, p *process) bool {
	if m.to != fabric.Everyone || !p.isMember || m.at.Sub(l.joined[p]) < startTime {
		return false
	}
	return slices.Contains(l.alive, m.from) || slices.Contains(members, m.from.node.PID())
}

// lacksLease reports whether p had no lease at some time from begin to end.
func (l *ledger) lacksLease(p *process, begin, end time.Time) bool {
	return slices.ContainsFunc(l.lapses[p], func(lapse lapse) bool {
		return !lapse.begin.After(end) && (lapse.end.IsZero() || !lapse.end.Before(begin))
	})
}

func (l *ledger) checkArrivals(fail func(string, uint64, *process)) map[arrival]bool {
	arrived := map[arrival]bool{}
	for _, p := range l.all {
		latest := map[*producer]uint64{}
		for _, id := range l.handled[p] {
			m, key := l.messages[id-1], arrival{pid: p.node.PID(), id: id}
			wasTold := m.failed || l.reports[report{from: m.from, to: key.pid, id: id}] > 0
			switch {
			case arrived[key]:
				fail("came twice", id, p)
			case id < latest[m.producer] && !wasTold && l.isOwed(m, p):
				fail("came late", id, p)
			}
			arrived[key] = true
			latest[m.producer] = max(latest[m.producer], id)
		}
	}
	return arrived
}

func (l *ledger) checkLosses(arrived map[arrival]bool, fail func(string, uint64, *process)) (owed, reported int) {
	for i, m := range l.messages {
		id := uint64(i + 1)
		for _, p := range slices.Concat(m.owedTo, m.unlisted) {
			if m.refused && slices.Contains(l.alive, p) {
				fail("was refused although the program was taking messages", id, p)
			}
			if m.failed || !slices.Contains(l.alive, p) {
				continue
			}
			mustArrive := l.isOwed(m, p) && !l.mayEndInSilence(m, p)
			if !mustArrive && (!l.mustAlarm(m, p) || l.alarmed[p].After(m.at)) {
				continue
			}
			owed++

			pid := p.node.PID()
			unnamed := report{from: m.from, to: pid}
			switch {
			case arrived[arrival{pid: pid, id: id}]:
			case l.reports[report{from: m.from, to: pid, id: id}] > 0:
				reported++
			case m.to == fabric.Everyone && l.reports[unnamed] > 0:
				l.reports[unnamed]--
				reported++
			default:
				fail("was lost in silence", id, p)
			}
		}
	}
	return owed, reported
}
