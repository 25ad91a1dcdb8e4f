package gap

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// maxNamedTopics limits the topics that one alarm names. With more, the alarm stands for any topic.
const maxNamedTopics = 1000

// A Reader is a goroutine that gets the messages of one or more subscriptions. A report can
// overtake those messages, because it is read by another goroutine.
type Reader struct {
	Tally
	// CatchUp returns when the reader has added each message that the connection had got before the
	// call. It returns false if the reader's subscriptions are ending.
	CatchUp func() bool
}

// A Watcher compares the reports of all publishers with what one process has got. The zero value is
// ready, and safe for concurrent use.
type Watcher struct {
	mu         sync.Mutex // guards the fields below; it is not held while a Reader catches up
	subs       map[wire.TopicHash][]*subscription
	readers    map[*Reader]int // counts the subscriptions of each
	publishers publisherTable  // empty while subs is empty
	ticks      int

	// The next alarm is for any topic if missedAny is set, and otherwise for those in missed.
	missed    map[string]bool
	missedAny bool
}

// A subscription is one reader's subscription to one topic.
type subscription struct {
	topic    string
	reader   *Reader
	owedFrom time.Time // when the subscription had reached all servers
	ended    bool      // guarded by Watcher.mu
}

// An owedRun is a run that a subscription must have got.
type owedRun struct {
	sub *subscription
	run wire.TopicRun
}

// Watch begins to check a subscription. The server must have confirmed it, and also the process's
// subscription to the reports. The caller must call stop once, before either subscription ends.
func (w *Watcher) Watch(topic string, reader *Reader) (stop func()) {
	sub := &subscription{topic: topic, reader: reader, owedFrom: time.Now().Add(spreadTime)}
	hash := wire.HashTopic(topic)

	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.subs) == 0 {
		w.subs = map[wire.TopicHash][]*subscription{}
		w.readers = map[*Reader]int{}
		w.publishers = publisherTable{owedFrom: sub.owedFrom, publishers: map[Process]*publisher{}}
	}
	w.subs[hash] = append(w.subs[hash], sub)
	w.readers[reader]++
	return func() { w.remove(hash, sub) }
}

func (w *Watcher) remove(hash wire.TopicHash, sub *subscription) {
	w.mu.Lock()
	defer w.mu.Unlock()
	sub.ended = true
	w.subs[hash] = slices.DeleteFunc(w.subs[hash], func(other *subscription) bool { return other == sub })
	if len(w.subs[hash]) == 0 {
		delete(w.subs, hash)
	}

	w.readers[sub.reader]--
	if w.readers[sub.reader] == 0 {
		delete(w.readers, sub.reader)
		sub.reader.reset() // no sweep reaches the reader any more
	}
	if len(w.subs) == 0 {
		w.publishers = publisherTable{} // their reports stop arriving, which is no silence
	}
}

// Miss puts a topic into the next alarm. It does not block.
func (w *Watcher) Miss(topic string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.miss(topic)
}

// miss is Miss for a caller that holds w.mu.
func (w *Watcher) miss(topic string) {
	switch {
	case w.missed[topic]:
	case len(w.missed) >= maxNamedTopics:
		w.missedAny = true
	case w.missed == nil:
		w.missed = map[string]bool{topic: true}
	default:
		w.missed[topic] = true
	}
}

// MissAny makes the next alarm stand for any topic, unless the process has none. It does not block.
func (w *Watcher) MissAny() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.subs) > 0 {
		w.missedAny = true
	}
}

// Check compares a report of the process named pid with what has arrived. It may wait for readers
// to catch up. The caller must pass the reports one at a time, in the order of their arrival.
func (w *Watcher) Check(pid string, report *wire.TopicReport) {
	from := Process{PID: pid, Nonce: report.Nonce}
	live := map[*Reader]bool{} // the results of CatchUp

	for _, owed := range w.hear(from, report) {
		topic, reader := owed.sub.topic, owed.sub.reader
		if reader.take(topic, from, owed.run) {
			continue
		}
		if _, caughtUp := live[reader]; !caughtUp {
			live[reader] = reader.CatchUp()
		}
		if live[reader] && !reader.take(topic, from, owed.run) {
			w.missUnlessEnded(owed.sub)
		}
	}
}

// hear records a report, and returns the runs in it that this process's subscriptions are owed.
//
// A run that began too early is left out, even if it has arrived. With repeated IDs, a search for
// it could take the messages of the next run.
func (w *Watcher) hear(from Process, report *wire.TopicReport) (owed []owedRun) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.subs) == 0 {
		return nil
	}
	origin, lost := w.publishers.hear(from, report, time.Now())
	if lost {
		w.missedAny = true
	}

	for _, run := range report.Runs {
		for _, sub := range w.subs[run.Topic] {
			if origin.Add(run.BeganAt).After(sub.owedFrom) {
				owed = append(owed, owedRun{sub: sub, run: run})
			}
		}
	}
	return owed
}

func (w *Watcher) missUnlessEnded(sub *subscription) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !sub.ended {
		w.miss(sub.topic)
	}
}

// Run calls alarm at most once a second, after the losses that the call stands for, until ctx ends.
// The topics are sorted, or nil if any topic may be affected.
func (w *Watcher) Run(ctx context.Context, alarm func(topics []string)) {
	for pause.For(ctx, interval) == nil {
		if topics, missed := w.tick(); missed {
			alarm(topics)
		}
	}
}

// tick ages the publishers and the tallies, and takes the next alarm.
func (w *Watcher) tick() (topics []string, missed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ticks++
	if w.ticks%sweepTicks == 0 {
		for reader := range w.readers {
			reader.sweep()
		}
	}

	overdue := w.publishers.tick()
	anyTopic := overdue || w.missedAny
	if !anyTopic {
		topics = slices.Sorted(maps.Keys(w.missed))
	}
	w.missed, w.missedAny = nil, false
	return topics, anyTopic || len(topics) > 0
}
