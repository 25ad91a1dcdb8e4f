package fabric

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/intake"
	"github.com/natsfabric/natsfabric/internal/publish"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A linkManager looks after both ends of the links of a node.
type linkManager struct {
	*transportEnv
	out    *publish.Publisher // has the sending ends
	intake *intake.Links      // the receiving ends

	checking sync.Map // the links, as keys, whose receivers are being examined: see attend
}

// send sends o on the link to d, in parts if it is large. It waits while the window is full.
func (lm *linkManager) send(ctx context.Context, d *publish.Dest, o *publish.Outgoing) error {
	err := publish.ErrLinkReplaced
	for err == publish.ErrLinkReplaced {
		l, linkErr := lm.linkTo(d)
		if linkErr != nil {
			return linkErr
		}
		err = l.Send(ctx, o)
	}
	return err
}

// linkTo returns the link to d. It makes a new one if there is none.
func (lm *linkManager) linkTo(d *publish.Dest) (*publish.Link, error) {
	if l := lm.out.BusyLink(d); l != nil {
		return l, nil
	}
	incarnation := lm.cfg.peers.incarnationOf(PID(d.PID))
	if l := lm.out.Link(d, incarnation); l != nil {
		return l, nil
	}
	if !d.AlwaysSubscribed && lm.cfg.peers.hasNoInbox(PID(d.PID)) {
		return nil, ErrUnreachable
	}
	return lm.out.NewLink(d, incarnation)
}

// linkTickInterval is how often keep looks at the links while any link waits for its receiver, or messages
// wait for the connection.
const linkTickInterval = 50 * time.Millisecond

// run looks after both ends of this node's links, and after messages that wait for the connection.
func (lm *linkManager) run() {
	timer := time.NewTimer(intake.ExpireInterval)
	defer timer.Stop()
	for {
		select {
		case <-lm.out.Wake():
		case <-timer.C:
		case <-lm.scope.Done:
			return
		}
		waiting := false
		for _, l := range lm.out.Links() {
			waiting = lm.tick(l) || waiting
		}
		waiting = lm.out.ExpireOffline(time.Now()) || waiting
		lm.expireIncoming(time.Now())
		if waiting {
			timer.Reset(linkTickInterval)
		} else {
			timer.Reset(intake.ExpireInterval)
		}
	}
}

// tick does what is due for l, and reports whether l waits for its receiver. If the receiver is in doubt, another
// goroutine examines it, because other links must not wait until the bucket answers.
func (lm *linkManager) tick(l *publish.Link) (waiting bool) {
	waiting, suspect, why := l.Tick(time.Now(), lm.cfg.peers.incarnationOf(PID(l.To())))
	if !suspect || !why.Bounced && lm.cfg.peers.isMember(PID(l.To())) { // a known receiver may only be slow
		return waiting
	}
	if _, busy := lm.checking.LoadOrStore(l, nil); busy {
		return waiting
	}
	lm.scope.Go(func() {
		defer lm.checking.Delete(l)
		lm.checkReceiver(l, why)
	})
	return waiting
}

// checkReceiver finds out what became of the receiver of l. It ends l if the receiver is gone.
func (lm *linkManager) checkReceiver(l *publish.Link, why publish.Suspicion) {
	to := PID(l.To())
	if err := lm.bounceReason(lm.scope.Ctx, to); err == ErrNoPeer || why.TimedOut && (!why.Responded || lm.receiverExpired(to, why.SilentFor)) {
		if why.MayHaveReceived {
			err = fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
		}
		l.Fail(err)
	}
}

// receiverExpired reports whether the process named to has ended, and no member was left to record that.
// The process has answered before, and has been silent for the given time.
func (lm *linkManager) receiverExpired(to PID, silent time.Duration) bool {
	if lm.cfg.peers.isMember(to) {
		return false
	}
	ctx, cancel := context.WithTimeout(lm.scope.Ctx, claimReadTimeout)
	defer cancel()
	return lm.cfg.peers.leaseExpired(ctx, to, silent)
}

// expireIncoming ends links to this node whose senders are gone or no longer use them.
func (lm *linkManager) expireIncoming(now time.Time) {
	if !lm.intake.ExpireDue(now) {
		return
	}
	connected := lm.nc.IsConnected() // called before anything is locked: it blocks while nats.go writes
	incarnations := make(map[string]uint64)
	for pid := range lm.intake.Senders() {
		if lm.cfg.peers.isMember(PID(pid)) {
			incarnations[pid] = lm.cfg.peers.incarnationOf(PID(pid))
		}
	}
	for _, from := range lm.intake.Expire(now, connected, incarnations) {
		lm.log.Warn("message in parts does not continue", "pid", lm.cfg.pid, "from", from)
	}
}

// sendAcks tells the senders the states of their links. It has a goroutine of its own because publishing
// blocks while the server does not read. All changes of a link during that time are told as one state.
func (lm *linkManager) sendAcks() {
	lm.intake.Acks.Run(lm.scope.Done, func(due []*intake.Link) {
		for _, l := range due {
			lm.sendAck(l)
		}
	})
}

func (lm *linkManager) sendAck(l *intake.Link) {
	k, data := l.NextAck()
	t := wire.Tag{Kind: k, Nonce: l.Nonce, ID: 1, Secret: l.Name}
	subject := string(t.Append([]byte(lm.subj.Reply(l.From, string(lm.cfg.pid)))))
	if err := lm.nc.Publish(subject, data); err != nil {
		lm.log.Debug("link: state not told", "pid", lm.cfg.pid, "to", l.From, "err", err)
	}
}
