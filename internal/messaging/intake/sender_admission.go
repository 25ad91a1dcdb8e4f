package intake

import (
	"slices"
	"sync/atomic"

	"github.com/natsfabric/natsfabric/internal/protocol/window"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A senderAdmission bounds the messages that wait in the windows of all links. Each link brings a
// window of its own, so short-lived senders could otherwise fill the node's memory.
//
// A link accepts no small send until one of its probes has admitted it. The first probe does,
// unless the windows hold as much as the whole inbox. From then on, one link is admitted whenever
// the program has freed a wire.FirstGrant. Large messages and replies need no admission, because a
// memoryBudget limits them.
type senderAdmission struct {
	// closed has the closed links whose messages may still wait. Links.mu guards it.
	closed []*Link

	// While overfull is set, the other two count what the program frees for the next link.
	overfull      atomic.Bool
	freedMessages atomic.Uint64
	freedBytes    atomic.Uint64
}

// alwaysAdmitted is how many links may have a backlog before a new one has to wait. The window of a
// single producer can be as large as the inbox.
const alwaysAdmitted = 12

// recordFreed records that the program has taken messages that counted against a window.
func (a *senderAdmission) recordFreed(freed window.Grant) {
	if a.overfull.Load() {
		a.freedMessages.Add(freed.Seq)
		a.freedBytes.Add(freed.Bytes)
	}
}

// takeTurn reports whether another link may be admitted now.
func (a *senderAdmission) takeTurn(overfull bool) bool {
	a.overfull.Store(overfull)
	hasFreed := a.freedMessages.Load() >= wire.FirstGrant.Seq || a.freedBytes.Load() >= wire.FirstGrant.Bytes
	if overfull && !hasFreed {
		return false
	}
	a.freedMessages.Store(0)
	a.freedBytes.Store(0)
	return true
}

// recordClosed keeps counting the backlog of l, which is being closed. The caller holds Links.mu
// and l.mu.
func (a *senderAdmission) recordClosed(l *Link) {
	if !l.isStream && l.win.Waiting() > 0 {
		l.closedBacklog = l.win.Backlog()
		a.closed = append(a.closed, l)
	}
}

// tryAdmit admits l if it is its turn. The caller holds ls.mu.
func (ls *Links) tryAdmit(l *Link) {
	l.mu.Lock()
	needsAdmission := l.unadmitted && l.win != nil
	l.mu.Unlock()
	if !needsAdmission || !ls.admission.takeTurn(ls.isOverfull()) {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.unadmitted = false
	l.win.Resume()
}

// isOverfull reports whether many links have a backlog, and all backlogs together are as large as
// the inbox. The caller holds ls.mu.
func (ls *Links) isOverfull() bool {
	var total window.Grant
	senders := 0
	count := func(l *Link) (isEmpty bool) {
		backlog := l.backlog()
		if backlog.Seq == 0 {
			return true
		}
		senders++
		total.Seq += backlog.Seq
		total.Bytes += backlog.Bytes
		return false
	}

	for _, l := range ls.links {
		if !l.isStream {
			count(l)
		}
	}
	ls.admission.closed = slices.DeleteFunc(ls.admission.closed, count)

	fillsInbox := total.Seq >= uint64(ls.cfg.Messages) || total.Bytes >= uint64(ls.cfg.Bytes)
	return senders >= alwaysAdmitted && fillsInbox
}

// backlog returns what waits in the window of l, or has waited there since l was closed.
func (l *Link) backlog() window.Grant {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.win == nil {
		return l.closedBacklog
	}
	return l.win.Backlog()
}

// consume frees window space, also on a closed link. It reports whether an ack is due. The caller
// holds l.mu.
func (l *Link) consume(freed window.Grant) (ackDue bool) {
	if l.win != nil {
		return l.win.Consume(freed.Seq, freed.Bytes)
	}
	l.closedBacklog.Seq -= min(freed.Seq, l.closedBacklog.Seq)
	l.closedBacklog.Bytes -= min(freed.Bytes, l.closedBacklog.Bytes)
	return false
}

// awaitsAdmission reports whether an item of the given size must be refused for now. The caller
// holds l.mu.
func (l *Link) awaitsAdmission(it *wire.Item, size uint64) bool {
	return l.unadmitted && it.Kind == wire.KindSend && !it.More && size <= wire.MaxPart
}
