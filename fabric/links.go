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

// A linkKeeper looks after both ends of the links of a node.
type linkKeeper struct {
	*home
	out    *publish.Publisher // has the sending ends
	intake *intake.Links      // the receiving ends

	examined sync.Map // the links, as keys, whose receivers are being examined: see attend
}

// post sends o on the link to d, in parts if it is large. It waits while the window is full.
func (ls *linkKeeper) post(ctx context.Context, d *publish.Dest, o *publish.Outgoing) error {
	err := publish.ErrLinkReplaced
	for err == publish.ErrLinkReplaced {
		l, linkErr := ls.to(d)
		if linkErr != nil {
			return linkErr
		}
		err = l.Send(ctx, o)
	}
	return err
}

// to returns the link to d. It makes a new one if there is none.
func (ls *linkKeeper) to(d *publish.Dest) (*publish.Link, error) {
	if l := ls.out.BusyLink(d); l != nil {
		return l, nil
	}
	life := ls.cfg.peers.lifeOf(PID(d.PID))
	if l := ls.out.Link(d, life); l != nil {
		return l, nil
	}
	if !d.AlwaysSubscribed && ls.cfg.peers.deaf(PID(d.PID)) {
		return nil, ErrUnreachable
	}
	return ls.out.NewLink(d, life)
}

// keepEvery is how often keep looks at the links while any link waits for its receiver, or messages
// wait for the connection.
const keepEvery = 50 * time.Millisecond

// keep looks after both ends of this node's links, and after messages that wait for the connection.
func (ls *linkKeeper) keep() {
	timer := time.NewTimer(intake.ExpireInterval)
	defer timer.Stop()
	for {
		select {
		case <-ls.out.Wake():
		case <-timer.C:
		case <-ls.work.Done:
			return
		}
		waiting := false
		for _, l := range ls.out.Links() {
			waiting = ls.attend(l) || waiting
		}
		waiting = ls.out.ExpireOffline(time.Now()) || waiting
		ls.expire(time.Now())
		if waiting {
			timer.Reset(keepEvery)
		} else {
			timer.Reset(intake.ExpireInterval)
		}
	}
}

// attend does what is due for l, and reports whether l waits for its receiver. If the receiver is in doubt, another
// goroutine examines it, because other links must not wait until the bucket answers.
func (ls *linkKeeper) attend(l *publish.Link) (waiting bool) {
	waiting, doubtful, doubt := l.Tick(time.Now(), ls.cfg.peers.lifeOf(PID(l.To())))
	if !doubtful || !doubt.Bounced && ls.cfg.peers.known(PID(l.To())) { // a known receiver may only be slow
		return waiting
	}
	if _, busy := ls.examined.LoadOrStore(l, nil); busy {
		return waiting
	}
	ls.work.Go(func() {
		defer ls.examined.Delete(l)
		ls.examine(l, doubt)
	})
	return waiting
}

// examine finds out what became of the receiver of l. It ends l if the receiver is gone.
func (ls *linkKeeper) examine(l *publish.Link, doubt publish.Suspicion) {
	to := PID(l.To())
	if err := ls.verdict(ls.work.Ctx, to); err == ErrNoPeer || doubt.TimedOut && (!doubt.Responded || ls.lapsed(to, doubt.SilentFor)) {
		if doubt.MayHaveReceived {
			err = fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
		}
		l.Fail(err)
	}
}

// lapsed reports whether the process named to has ended, and no member was left to record that.
// The process has answered before, and has been silent for the given time.
func (ls *linkKeeper) lapsed(to PID, silent time.Duration) bool {
	if ls.cfg.peers.known(to) {
		return false
	}
	ctx, cancel := context.WithTimeout(ls.work.Ctx, goneTimeout)
	defer cancel()
	return ls.cfg.peers.lapsed(ctx, to, silent)
}

// expire ends links to this node whose senders are gone or no longer use them.
func (ls *linkKeeper) expire(now time.Time) {
	if !ls.intake.ExpireDue(now) {
		return
	}
	connected := ls.nc.IsConnected() // called before anything is locked: it blocks while nats.go writes
	lives := make(map[string]uint64)
	for pid := range ls.intake.Senders() {
		if ls.cfg.peers.known(PID(pid)) {
			lives[pid] = ls.cfg.peers.lifeOf(PID(pid))
		}
	}
	for _, from := range ls.intake.Expire(now, connected, lives) {
		ls.log.Warn("message in parts does not continue", "pid", ls.cfg.pid, "from", from)
	}
}

// tellAll tells the senders the states of their links. It has a goroutine of its own because publishing
// blocks while the server does not read. All changes of a link during that time are told as one state.
func (ls *linkKeeper) tellAll() {
	ls.intake.Acks.Run(ls.work.Done, func(due []*intake.Link) {
		for _, l := range due {
			ls.tell(l)
		}
	})
}

func (ls *linkKeeper) tell(l *intake.Link) {
	k, data := l.NextAck()
	t := wire.Tag{Kind: k, Nonce: l.Nonce, ID: 1, Secret: l.Name}
	subject := string(t.Append([]byte(ls.subj.Reply(l.From, string(ls.cfg.pid)))))
	if err := ls.nc.Publish(subject, data); err != nil {
		ls.log.Debug("link: state not told", "pid", ls.cfg.pid, "to", l.From, "err", err)
	}
}
