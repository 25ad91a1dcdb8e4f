package broadcastgap

import (
	"maps"
	"time"

	"github.com/natsfabric/natsfabric/fabric/internal/broadcastlog"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/messaging/broadcast"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

const (
	// A welcome is repeated every welcomeInterval until its receipt arrives, and after
	// maxQuickWelcomes every slowWelcomeInterval, because a process may never send one.
	welcomeInterval     = time.Second
	slowWelcomeInterval = 10 * time.Second
	maxQuickWelcomes    = 30
	// maxAbsence is how long a sender owes its broadcasts to a process that its view has lost, as
	// in package broadcast. A welcome is given up after the same time.
	maxAbsence = wire.LinkIdleTimeout
)

// A Welcome is owed to a process that the sender's view has begun to list.
type Welcome struct {
	To            broadcast.Member
	LastBroadcast time.Time // no later broadcast has ignored the process
}

type pendingWelcome struct {
	Welcome
	due, expires time.Time
	sent         int
}

// An absentee is a process that the view has lost, and that is owed the broadcasts if it returns.
type absentee struct {
	broadcast.Member
	expires time.Time
}

// Welcomes has the welcomes of one sender that are not confirmed.
type Welcomes struct {
	absent  map[string]absentee        // by PID
	pending map[string]*pendingWelcome // by PID
}

// NewWelcomes returns the Welcomes of a node that has joined with the given view.
func NewWelcomes(first *roster.View, now time.Time) *Welcomes {
	w := &Welcomes{absent: map[string]absentee{}, pending: map[string]*pendingWelcome{}}
	for pid, inc := range first.Absent() {
		w.absent[pid] = absentee{PID: pid, Inc: inc, expires: now.Add(maxAbsence)}
	}
	return w
}

// Apply applies a step of another member. lastBroadcast is zero if the node has never broadcast.
func (w *Welcomes) Apply(step roster.Step, lastBroadcast, now time.Time) {
	m := broadcastlog.ProcessOf(step.Member)
	switch {
	case m.Nonce == "" || step.Member.NoInbox: // it would confirm no welcome
	case step.Kind == roster.Departed && step.Departure.Failed:
		w.absent[m.PID] = absentee{Member: m, expires: now.Add(maxAbsence)}
	case step.Kind == roster.Departed:
		delete(w.pending, m.PID)
	case step.Kind == roster.Joined:
		before, wasAbsent := w.absent[m.PID]
		delete(w.absent, m.PID)
		hasReturned := wasAbsent && before.Is(m) && now.Before(before.expires)
		if !hasReturned && !lastBroadcast.IsZero() {
			w.pending[m.PID] = &pendingWelcome{To: m, LastBroadcast: lastBroadcast, due: now, expires: now.Add(maxAbsence)}
		}
	}
}

// Confirm records the receipt of the process with a PID and a nonce.
func (w *Welcomes) Confirm(pid, nonce string) {
	if p := w.pending[pid]; p != nil && p.To.Nonce == nonce {
		delete(w.pending, pid)
	}
}

// TakeDue returns the welcomes to send now, and when to call it again, or zero if only Apply can
// make one due. A welcome rests while its process is absent.
func (w *Welcomes) TakeDue(now time.Time) (due []Welcome, next time.Time) {
	maps.DeleteFunc(w.absent, func(_ string, a absentee) bool { return !now.Before(a.expires) })
	maps.DeleteFunc(w.pending, func(_ string, p *pendingWelcome) bool { return !now.Before(p.expires) })

	for pid, p := range w.pending {
		if _, isAbsent := w.absent[pid]; isAbsent {
			continue
		}
		if !now.Before(p.due) {
			due = append(due, p.Welcome)
			p.sent++
			p.due = now.Add(welcomeInterval)
			if p.sent >= maxQuickWelcomes {
				p.due = now.Add(slowWelcomeInterval)
			}
		}
		next = Earliest(next, p.due)
	}
	return due, next
}

// Unconfirmed returns the welcome that pid has not confirmed, if there is one.
func (w *Welcomes) Unconfirmed(pid string) (Welcome, bool) {
	if p := w.pending[pid]; p != nil {
		return p.Welcome, true
	}
	return Welcome{}, false
}

// Earliest returns the earlier of two deadlines. Zero means no deadline.
func Earliest(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}
