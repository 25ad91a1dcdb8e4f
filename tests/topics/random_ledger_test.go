package topics

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const (
	clock = "04:05.000"

	// These are the times of the guarantee: how old a subscription must be, and how soon after the
	// end of a fault the event comes.
	startTime  = 1500*time.Millisecond + 50*time.Millisecond // the second term is for the network
	noticeTime = 5 * time.Second
	// acquaintanceTime is how long a subscriber takes to hear of a publisher that keeps publishing.
	acquaintanceTime = 2 * time.Second
)

// A ledger records a run, and judges it at the end. The zero value is ready for concurrent use.
type ledger struct {
	lastID atomic.Uint64

	mu            sync.Mutex // guards the fields below
	messages      []message
	subscriptions []subscription
	arrivals      []arrival
	alarms        []alarm
	faults        []fault
	ends          []end
}

// A message is a publish that has returned nil.
type message struct {
	id    uint64
	from  *process
	topic string
	at    time.Time
}

type subscription struct {
	process      *process
	topic        string
	reader       any // identifies the inbox, or the call of HandleTopic
	began, ended time.Time
}

type arrival struct {
	reader any
	id     uint64
}

// An alarm is an event Missed.
type alarm struct {
	process *process
	topics  []string
	at      time.Time
}

type fault struct{ began, ended time.Time }

// An end is when a process has left or crashed.
type end struct {
	process *process
	at      time.Time
}

func record[T any](l *ledger, list *[]T, entry T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	*list = append(*list, entry)
}

func (l *ledger) addMessage(m message)           { record(l, &l.messages, m) }
func (l *ledger) addSubscription(s subscription) { record(l, &l.subscriptions, s) }
func (l *ledger) addEnd(p *process)              { record(l, &l.ends, end{process: p, at: time.Now()}) }

func (l *ledger) addFault(began, ended time.Time) {
	record(l, &l.faults, fault{began: began, ended: ended})
}

func (l *ledger) arrive(reader any, id uint64) {
	record(l, &l.arrivals, arrival{reader: reader, id: id})
}

func (l *ledger) addAlarm(p *process, topics []string) {
	record(l, &l.alarms, alarm{process: p, topics: topics, at: time.Now()})
}

// check judges the run, whose processes must have ended.
func (l *ledger) check(t *testing.T) {
	firstFault := l.faults[0].began
	for _, a := range l.alarms {
		if a.at.Before(firstFault) {
			t.Errorf("%s: %s got Missed for %q without a fault", a.at.Format(clock), a.process.name, a.topics)
		}
	}

	arrived := map[arrival]bool{}
	for _, a := range l.arrivals {
		if arrived[a] {
			t.Errorf("message %d has arrived twice", a.id)
		}
		arrived[a] = true
	}

	owed, told, excused := 0, 0, 0
	for _, s := range l.subscriptions {
		for _, m := range l.messages {
			deadline := l.deadlineOf(m)
			if m.topic != s.topic || m.from == s.process || m.at.Before(s.began.Add(startTime)) || deadline.After(s.ended) {
				continue
			}

			owed++
			switch {
			case arrived[arrival{reader: s.reader, id: m.id}]:
			case m.at.Before(firstFault.Add(-time.Second)):
				t.Errorf("%s: %s has lost a message of %s without a fault", m.at.Format(clock), s.process.name, m.from.name)
			case l.wasTold(s, m, deadline):
				told++
			case l.endedUnheard(s, m):
				excused++
			default:
				t.Errorf("%s: %s has lost a message of %s to %s, and got no Missed by %s; it subscribed at %s", m.at.Format(clock),
					s.process.name, m.from.name, m.topic, deadline.Format(clock), s.began.Format(clock))
			}
		}
	}
	if owed == 0 {
		t.Error("no subscription was owed a message")
	}
	t.Logf("owed %d, lost with Missed %d, lost by a publisher that ended unheard %d", owed, told, excused)
}

// deadlineOf returns by when a subscriber must learn that it has missed m.
func (l *ledger) deadlineOf(m message) time.Time {
	deadline := m.at.Add(noticeTime)
	for _, f := range l.faults {
		if f.began.Before(deadline) && f.ended.After(m.at) {
			deadline = f.ended.Add(noticeTime)
		}
	}
	return deadline
}

func (l *ledger) wasTold(s subscription, m message, deadline time.Time) bool {
	return slices.ContainsFunc(l.alarms, func(a alarm) bool {
		covers := a.topics == nil || slices.Contains(a.topics, m.topic)
		return a.process == s.process && covers && !a.at.Before(m.at) && !a.at.After(deadline)
	})
}

// endedUnheard reports whether the guarantee's exception for publishers applies: the publisher of m
// has ended in a fault, before which the subscriber need not have heard of it.
func (l *ledger) endedUnheard(s subscription, m message) bool {
	endedAt := l.ends[slices.IndexFunc(l.ends, func(e end) bool { return e.process == m.from })].at
	firstPublish := l.messages[slices.IndexFunc(l.messages, func(other message) bool { return other.from == m.from })].at

	return slices.ContainsFunc(l.faults, func(f fault) bool {
		endedInFault := endedAt.After(f.began) && m.at.Before(f.ended.Add(time.Second))
		heardBy := f.began.Add(-acquaintanceTime)
		return endedInFault && endedAt.Before(f.ended.Add(noticeTime)) && (s.began.After(heardBy) || firstPublish.After(heardBy))
	})
}
