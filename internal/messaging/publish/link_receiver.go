package publish

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A receiverCheck keeps new messages off a link that may have outlived its receiver. A process that
// has taken over the PID refuses such a link, and all its messages fail together. They cannot be
// resent on a new link, because the predecessor may have handled some.
//
// A check is due when the view shows another incarnation of the PID, or when a message from the PID
// has a nonce that the link has not seen. Neither proves a restart: the receiver may have rejoined,
// or a passive node may share its PID. So the link sends a probe, and new messages wait for the
// outcome. After an ack they continue on this link, and after a refusal on a new one.
type receiverCheck struct {
	due atomic.Bool // not guarded by Link.mu, because the dispatcher must not wait for that
	// viewChanged holds a <-chan struct{} that is closed when Link.incarnation may be out of date.
	viewChanged atomic.Value

	nonces []string // the latest of the receiver's PID, oldest first; guarded by linkTable.mu

	// Link.mu guards the fields below.
	probe    uint64 // the number of the probe that began the latest check
	answered uint64 // the number of the latest probe that the receiver has answered
}

// maxKnownNonces is how many nodes can take turns in sending under one PID, such as a member and
// some commands, without causing a check each time.
const maxKnownNonces = 8

// pending reports whether a check waits for the receiver's answer. The caller holds Link.mu.
func (c *receiverCheck) pending() bool { return c.answered < c.probe }

// viewIsCurrent reports whether the view is still the one that was passed to [Link.TrustUntil].
func (c *receiverCheck) viewIsCurrent() bool {
	changed, _ := c.viewChanged.Load().(<-chan struct{})
	select {
	case <-changed:
		return false
	default:
		return changed != nil
	}
}

// TrustUntil lets [Publisher.BusyLink] return l until viewChanged is closed. The caller must have
// got that channel before the incarnation that it passed to [Publisher.Link].
func (l *Link) TrustUntil(viewChanged <-chan struct{}) { l.check.viewChanged.Store(viewChanged) }

// HeardFrom records that a node with this PID and nonce has sent something. It must be called
// before the program gets that message, so that an answer reaches a process that no view shows. It
// does not block.
func (pub *Publisher) HeardFrom(pid, nonce string) {
	table := &pub.links
	table.mu.Lock()
	defer table.mu.Unlock()
	l := table.byDest[linkKey{subject: pub.cfg.Subjects.Peer(pid)}]
	if l == nil || slices.Contains(l.check.nonces, nonce) {
		return
	}

	if len(l.check.nonces) == maxKnownNonces {
		l.check.nonces = slices.Delete(l.check.nonces, 0, 1)
	}
	l.check.nonces = append(l.check.nonces, nonce)
	l.requestCheck()
}

// AnnounceRestart publishes an empty frame to all members, in place of a first message. Its nonce
// makes them check their links to this node's PID before they send on those again.
func (pub *Publisher) AnnounceRestart() {
	// The frame counts as repairable, because no Flush must report its loss.
	frame := Outgoing{Kind: wire.KindMulti, ID: 1, repairable: true}
	if err := pub.publishAfterQueued(pub.everyone, frame); err != nil {
		pub.cfg.Logger.Debug("restart not announced", "pid", pub.cfg.PID, "err", err)
	}
}

// requestCheck makes a check due. The next Tick begins it, so that senders seldom have to wait.
func (l *Link) requestCheck() {
	l.check.due.Store(true)
	l.pub.links.wake.Set()
}

// beginCheck sends the probe of a check that is due. The caller holds l.mu.
func (l *Link) beginCheck(now time.Time) {
	l.check.due.Store(false)
	if !l.started {
		return // the link has no receiver yet
	}
	l.timer = newProbeTimer(now)
	l.standard.bounced, l.standard.blockedSince = false, time.Time{} // those were about the earlier process
	l.sendProbe()
	l.check.probe = l.win.LastProbe()
}

// awaitCheck waits for the outcome of a check that is due or pending. It returns ErrLinkReplaced if
// the link fails instead. The caller holds l.mu.
func (l *Link) awaitCheck(ctx context.Context, opts sendOptions) error {
	if l.check.due.Load() {
		l.beginCheck(time.Now())
	}
	for probe := l.check.probe; l.check.answered < probe; {
		if l.err != nil {
			return ErrLinkReplaced
		}
		if err := l.awaitAsSender(ctx, opts); err != nil {
			return fmt.Errorf("%s may have restarted, and has not responded yet: %w", l.dest.PID, err)
		}
	}
	return nil
}

// maxRefusedProbes is the number of probes without an ack after which a link for replies believes a
// refusal. That takes 1.4 s.
const maxRefusedProbes = 3

// handleRefusal handles a "no such link" on a message link.
//
// Replies reach every node that uses the requester's PID, and a command that has started since the
// link was opened refuses it. So such a link first waits whether the requester still acknowledges
// it. Further replies take a new link meanwhile, which is safe because they have no order.
func (l *Link) handleRefusal() {
	l.mu.Lock()
	unanswered := l.timer.probes
	l.mu.Unlock()
	if l.dest.requester != "" && unanswered < maxRefusedProbes {
		l.pub.links.detach(l)
		return
	}
	l.fail(fmt.Errorf("%w: %s has restarted, or timed out waiting for this node", errdefs.ErrUnknownOutcome, l.To()), true)
}
