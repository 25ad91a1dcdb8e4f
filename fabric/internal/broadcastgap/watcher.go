package broadcastgap

import (
	"maps"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

const (
	// startTime is how long after its Join a welcome causes no alarm. The views of healthy members
	// differ for a moment, so a busy sender ignores every new member at first.
	startTime = 1500 * time.Millisecond
	// overlapTime is how long after its Join a member expects no goodbye from a sender that leaves.
	// The last view of that sender may have lacked the member.
	overlapTime = 250 * time.Millisecond
	// goodbyeTimeout is how long after a sender's departure its goodbye may arrive.
	goodbyeTimeout = 2 * time.Second
	// goodbyeTTL is how long a goodbye is kept while the view still lists its sender.
	goodbyeTTL = wire.LinkIdleTimeout
)

// An expectation is a goodbye that must arrive.
type expectation struct {
	pid      string
	deadline time.Time
}

// A Watcher decides when a member may have missed broadcasts.
type Watcher struct {
	joined time.Time // zero until Start
	// covered is the time of Join or of the last alarm. The program needs no earlier broadcast.
	covered time.Time

	expected map[string]expectation // by the sender's nonce
	goodbyes map[string]time.Time   // when each arrived, by the sender's nonce
	suspects []string               // the PIDs of the senders that the next alarm names
}

// NewWatcher returns the Watcher of a member that is joining. A goodbye can arrive before Start,
// from a sender that the member's first view still lists.
func NewWatcher() *Watcher {
	return &Watcher{expected: map[string]expectation{}, goodbyes: map[string]time.Time{}}
}

// Start must be called just before Join returns, and before Apply and TakeAlarm.
func (w *Watcher) Start(now time.Time) {
	w.joined, w.covered = now, now
	w.suspects = nil
}

// Apply applies a step of another member. lease is the longest lease of the fabric, within which a
// member that was removed on wrong evidence is listed again.
func (w *Watcher) Apply(step roster.Step, lease time.Duration, now time.Time) {
	nonce := step.Member.Report.Nonce
	switch step.Kind {
	case roster.Joined:
		delete(w.expected, nonce) // the process is back, and repeats its broadcasts
	case roster.Departed:
		_, saidGoodbye := w.goodbyes[nonce]
		delete(w.goodbyes, nonce)
		overlapsJoin := !step.Departure.Failed && now.Sub(w.joined) < overlapTime
		if !step.Member.Report.Broadcasts || saidGoodbye || overlapsJoin {
			return
		}

		// A sender that the view has lost may still broadcast, and no view shows when it leaves.
		timeout := goodbyeTimeout
		if step.Departure.Failed {
			timeout = max(timeout, lease)
		}
		w.expected[nonce] = expectation{pid: step.Member.PID, deadline: now.Add(timeout)}
	default:
	}
}

// HandleWelcome applies a welcome from pid. The time that the welcome has travelled makes the
// broadcast seem later, which can only cause a false alarm.
func (w *Watcher) HandleWelcome(pid string, welcome wire.Welcome, now time.Time) {
	isLate := now.Sub(w.joined) >= startTime
	if isLate && welcome.Ago < now.Sub(w.covered) {
		w.suspects = append(w.suspects, pid)
	}
}

// HandleGoodbye applies a goodbye from pid.
func (w *Watcher) HandleGoodbye(pid string, goodbye wire.Goodbye, now time.Time) {
	if _, isExpected := w.expected[goodbye.Nonce]; isExpected {
		delete(w.expected, goodbye.Nonce)
	} else {
		w.goodbyes[goodbye.Nonce] = now
	}
	if !goodbye.Complete {
		w.suspects = append(w.suspects, pid)
	}
}

// TakeAlarm returns the sorted PIDs of the senders whose broadcasts may be missing, and when to
// call it again, or zero if only another method can cause an alarm.
func (w *Watcher) TakeAlarm(now time.Time) (senders []string, next time.Time) {
	maps.DeleteFunc(w.goodbyes, func(_ string, arrived time.Time) bool { return now.Sub(arrived) > goodbyeTTL })

	senders, w.suspects = w.suspects, nil
	for nonce, e := range w.expected {
		if now.Before(e.deadline) {
			next = Earliest(next, e.deadline)
			continue
		}
		senders = append(senders, e.pid)
		delete(w.expected, nonce)
	}

	if len(senders) > 0 {
		w.covered = now
	}
	slices.Sort(senders)
	return slices.Compact(senders), next
}
