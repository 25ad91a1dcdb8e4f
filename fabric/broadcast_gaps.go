package fabric

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/fabric/internal/broadcastgap"
	"github.com/natsfabric/natsfabric/internal/base/wake"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// firstReadCheckInterval is how often an alarm that waits checks whether the inbox has been read.
const firstReadCheckInterval = time.Second

// broadcastGaps connects package broadcastgap to a node. It carries welcomes and goodbyes in both
// directions, and turns each alarm into the event [MissedBroadcasts]. It is safe for concurrent
// use.
type broadcastGaps struct {
	*transportEnv
	inbound *inbound

	created time.Time
	// lastBroadcast is one more than the nanoseconds from created to the node's last broadcast, or
	// 0 before the first.
	lastBroadcast atomic.Int64
	wake          wake.Signal // makes run check everything
	// unreported has the senders of an alarm that waits until the inbox is read. Only run uses it.
	unreported []string

	mu       sync.Mutex             // guards the fields below
	view     *roster.View           // the last that was applied; nil until start
	welcomes *broadcastgap.Welcomes // nil until start
	watcher  *broadcastgap.Watcher  // nil if no view lists the node
}

func newBroadcastGaps(tp *transport) *broadcastGaps {
	g := &broadcastGaps{transportEnv: tp.transportEnv, inbound: &tp.inbound, created: time.Now(), wake: wake.NewSignal()}
	if g.isMember() {
		g.watcher = broadcastgap.NewWatcher()
	}
	return g
}

// start follows the views after first, until the node closes. It calls announce after the node's
// first broadcast, if views list the node.
func (g *broadcastGaps) start(first *roster.View, announce func()) {
	now := time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.view = first
	g.welcomes = broadcastgap.NewWelcomes(first, now)
	if g.watcher != nil {
		g.watcher.Start(now)
	}
	g.scope.Go(func() { g.run(announce) })
}

func (g *broadcastGaps) isMember() bool { return !g.cfg.guest && !g.cfg.passive }

// noteBroadcast must be called before a broadcast reads the view that addresses it. It does not
// block.
func (g *broadcastGaps) noteBroadcast() {
	if g.lastBroadcast.Swap(int64(time.Since(g.created))+1) == 0 {
		g.wake.Set()
	}
}

// lastBroadcastTime returns zero if the node has never broadcast.
func (g *broadcastGaps) lastBroadcastTime() time.Time {
	if last := g.lastBroadcast.Load(); last != 0 {
		return g.created.Add(time.Duration(last - 1))
	}
	return time.Time{}
}

func (g *broadcastGaps) run(announce func()) {
	for {
		changed := g.cfg.peers.viewChanged() // first, so that no change is missed
		if g.isMember() && !g.lastBroadcastTime().IsZero() {
			announce()
		}

		var due <-chan time.Time
		if next := g.check(); !next.IsZero() {
			due = time.After(time.Until(next))
		}
		select {
		case <-changed:
		case <-g.wake:
		case <-due:
		case <-g.scope.Done:
			return
		}
	}
}

// check sends the welcomes and raises the alarm that are due. It returns when to call it again, or
// zero.
func (g *broadcastGaps) check() (next time.Time) {
	g.mu.Lock()
	g.refreshView()
	now := time.Now()
	welcomes, nextWelcome := g.welcomes.TakeDue(now)
	var senders []string
	var nextAlarm time.Time
	if g.watcher != nil {
		senders, nextAlarm = g.watcher.TakeAlarm(now)
	}
	g.mu.Unlock()

	if len(senders) > 0 && !g.inbound.off {
		g.unreported = senders
	}
	switch {
	case g.unreported == nil:
	case g.inbound.inbox.isUnread(): // the program may have no use for broadcasts
		nextAlarm = broadcastgap.Earliest(nextAlarm, now.Add(firstReadCheckInterval))
	default:
		g.reportMissed(g.unreported)
		g.unreported = nil
	}

	for _, w := range welcomes {
		g.sendWelcome(w)
	}
	return broadcastgap.Earliest(nextWelcome, nextAlarm)
}

// refreshView applies the steps to the latest view. The caller holds g.mu.
func (g *broadcastGaps) refreshView() {
	next := g.cfg.peers.latestView()
	if next == g.view {
		return
	}
	lastBroadcast := g.lastBroadcastTime() // after the view: see noteBroadcast
	now, lease := time.Now(), g.cfg.peers.maxLease()

	for step := range roster.Steps(g.view, next, func(_, _ *roster.Member) bool { return false }) {
		if step.Member.Report.Nonce == g.nonce {
			continue
		}
		g.welcomes.Apply(step, lastBroadcast, now)
		if g.watcher != nil {
			g.watcher.Apply(step, lease, now)
		}
	}
	g.view = next
}

// reportMissed reports an alarm, unless the node is leaving.
func (g *broadcastGaps) reportMissed(senders []string) {
	if g.inbound.stopped.Load() {
		return
	}

	from := senders[0]
	if len(senders) > 1 {
		from += " and others"
	}
	err := fmt.Errorf("fabric: broadcasts from %s may be missing; reload what depends on them", from)
	if g.cfg.onEvent != nil {
		g.cfg.onEvent(Event{Kind: MissedBroadcasts, Err: err})
	}
	g.scope.Go(func() { // a Logger may block
		g.log.Warn("this process may have missed broadcasts", "pid", g.cfg.pid, "err", err)
	})
}

// sayGoodbye tells each member of the view whether it has all of the node's broadcasts. It must
// follow the release of the PID, so that the view has all but the members that are just joining.
func (g *broadcastGaps) sayGoodbye(mayLack map[PID]bool) {
	if g.lastBroadcastTime().IsZero() {
		return
	}
	g.mu.Lock()
	g.refreshView()
	members := g.view.Members
	g.mu.Unlock()

	for _, m := range members {
		if m.Report.Nonce == "" || m.Report.Nonce == g.nonce || m.NoInbox {
			continue
		}
		if w, ok := g.unconfirmedWelcome(m.PID); ok {
			g.sendWelcome(w)
		}
		// No member expects a goodbye from a node that no view lists.
		if complete := !mayLack[PID(m.PID)]; g.isMember() || !complete {
			g.send(m.PID, m.Report.Nonce, wire.TypeGoodbye, wire.Goodbye{Nonce: g.nonce, Complete: complete}.Append(nil))
		}
	}
}

func (g *broadcastGaps) unconfirmedWelcome(pid string) (broadcastgap.Welcome, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.welcomes.Unconfirmed(pid)
}

func (g *broadcastGaps) sendWelcome(w broadcastgap.Welcome) {
	g.send(w.To.PID, w.To.Nonce, wire.TypeWelcome, wire.Welcome{Nonce: g.nonce, Ago: time.Since(w.LastBroadcast)}.Append(nil))
}

// send publishes to the process with a PID and a nonce. The protocol copes with a lost message.
func (g *broadcastGaps) send(pid, nonce, typ string, data []byte) {
	t := wire.Tag{Kind: wire.KindState, Nonce: nonce, Type: typ, ID: wire.RepairID, Secret: wire.RepairSecret}
	subject := t.Append([]byte(g.subj.Reply(pid, string(g.cfg.pid))))
	if err := g.nc.Publish(string(subject), data); err != nil {
		g.log.Debug("cannot tell a member about broadcasts", "pid", g.cfg.pid, "to", pid, "err", err)
	}
}

// handleWelcome, handleReceipt and handleGoodbye return false if the message is malformed.
func (g *broadcastGaps) handleWelcome(from PID, data []byte) bool {
	welcome, ok := wire.ParseWelcome(data)
	if ok {
		g.updateWatcher(func(w *broadcastgap.Watcher) { w.HandleWelcome(string(from), welcome, time.Now()) })
		g.send(string(from), welcome.Nonce, wire.TypeReceipt, wire.Receipt{Nonce: g.nonce}.Append(nil))
	}
	return ok
}

func (g *broadcastGaps) handleReceipt(from PID, data []byte) bool {
	receipt, ok := wire.ParseReceipt(data)
	g.mu.Lock()
	defer g.mu.Unlock()
	if ok && g.welcomes != nil {
		g.welcomes.Confirm(string(from), receipt.Nonce)
	}
	return ok
}

func (g *broadcastGaps) handleGoodbye(from PID, data []byte) bool {
	goodbye, ok := wire.ParseGoodbye(data)
	if ok {
		g.updateWatcher(func(w *broadcastgap.Watcher) { w.HandleGoodbye(string(from), goodbye, time.Now()) })
	}
	return ok
}

// updateWatcher calls update and then makes run check, if the node has a watcher.
func (g *broadcastGaps) updateWatcher(update func(*broadcastgap.Watcher)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.watcher != nil {
		update(g.watcher)
		g.wake.Set()
	}
}
