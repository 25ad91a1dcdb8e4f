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
}

type pair struct{ from, to *process }

// A report is an Undeliverable. Its id is 0 if it may stand for any broadcast.
type report struct {
	from *process
	to   fabric.PID
	id   uint64
}

type message struct {
	from   *process
	to     fabric.PID
	at     time.Time
	owedTo []*process
	failed bool // its call has returned an error, so it may arrive at any time or never
}

func newLedger() *ledger {
	return &ledger{listed: map[pair]bool{}, handled: map[*process][]uint64{}, reports: map[report]int{}}
}

func (l *ledger) add(p *process) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, p)
	l.alive = append(l.alive, p)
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

func (l *ledger) processCount() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.all)
}

// begin returns the ID for a call. The message is owed to each receiver that the sender's view has
// listed at some time, even if it does not now.
func (l *ledger) begin(from *process, to fabric.PID) uint64 {
	view := from.node.View()
	l.mu.Lock()
	defer l.mu.Unlock()

	m := &message{from: from, to: to, at: time.Now()}
	for _, p := range l.alive {
		isListed := func(member fabric.Member) bool { return member.Incarnation == p.node.Incarnation() }
		if slices.ContainsFunc(view.Members, isListed) {
			l.listed[pair{from: from, to: p}] = true
		}
		if p != from && l.listed[pair{from: from, to: p}] && (to == fabric.Everyone || to == p.node.PID()) {
			m.owedTo = append(m.owedTo, p)
		}
	}
	l.messages = append(l.messages, m)
	return uint64(len(l.messages))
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

// check fails the test for duplicates, for late messages and for silent losses.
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

func (l *ledger) checkArrivals(fail func(string, uint64, *process)) map[arrival]bool {
	arrived := map[arrival]bool{}
	for _, p := range l.all {
		latest := map[*process]uint64{}
		for _, id := range l.handled[p] {
			m, key := l.messages[id-1], arrival{pid: p.node.PID(), id: id}
			wasTold := m.failed || l.reports[report{from: m.from, to: key.pid, id: id}] > 0
			switch {
			case arrived[key]:
				fail("came twice", id, p)
			case id < latest[m.from] && !wasTold && slices.Contains(m.owedTo, p):
				fail("came late", id, p)
			}
			arrived[key] = true
			latest[m.from] = max(latest[m.from], id)
		}
	}
	return arrived
}

func (l *ledger) checkLosses(arrived map[arrival]bool, fail func(string, uint64, *process)) (owed, reported int) {
	for i, m := range l.messages {
		id := uint64(i + 1)
		for _, p := range m.owedTo {
			if m.failed || !slices.Contains(l.alive, m.from) || !slices.Contains(l.alive, p) {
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
