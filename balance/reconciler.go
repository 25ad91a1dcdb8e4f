package balance

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/latest"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/pause"
	"github.com/natsfabric/natsfabric/internal/placement"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// A strict is what a member also needs in strict modes. It passes views, and what became of
// the fences and the callbacks, to its keeper. Only the feeder uses it, except for the
// fields that mu guards.
type strict struct {
	m    *member
	keep keeper

	ack  ack
	said latest.Value[said]

	raised  chan map[int]*grant // capacity 1: one set of fences is raised at a time
	raising bool
	foreign string        // the key of the last fence whose record was not the fabric's; the goroutine of raise uses it
	still   placement.Set // indices whose fences are being raised, and that were granted all the time

	mu     sync.Mutex // guards the fields below
	hold   *lease.Hold
	usable placement.Set  // indices that are held, or were taken while their work has not stopped yet
	grants map[int]*grant // a grant is never modified
}

// An ack says how far the member is with giving up what a view has taken.
//
//	idle --> stopping --> writing --> stored --> idle
//	           ^  the callbacks   |  the wish    a view has noted it
//	           +--- a newer view -+
type ack struct {
	step     ackStep
	epoch    uint64          // stopping, writing: the epoch to acknowledge
	state    uint64          // stopping: the number of the state that the callbacks must have handled
	progress <-chan struct{} // stopping, writing: closed when the step may be over
	again    time.Time       // stored: when to write it again
}

type ackStep uint8

const (
	idle ackStep = iota
	stopping
	writing
	stored
)

// ackAgain is how long the member waits for a view that notes its acknowledgement, before it
// writes the acknowledgement again. An earlier wish may have been stored after it.
const ackAgain = 3 * time.Second

// overdue returns a channel that fires when the acknowledgement is to be written again. Newer
// views that do not note it either do not put that off.
func (a ack) overdue() <-chan time.Time {
	if a.step != stored {
		return nil
	}
	return time.After(time.Until(a.again))
}

// said is up to which epoch a stored wish of an incarnation acknowledges what was taken.
type said struct{ inc, epoch uint64 }

func newStrict(m *member) *strict {
	return &strict{m: m, raised: make(chan map[int]*grant, 1), grants: map[int]*grant{}}
}

// begin starts anew, with a new incarnation or after the lease was in doubt.
func (s *strict) begin(inc uint64) {
	id := identity{string(s.m.node.PID()), inc, s.m.ask.Stay} // Stay never changes
	acked := s.keep.acked
	if s.keep.id != id {
		acked = 0
		s.m.mu.Lock()
		s.m.acked = 0
		s.m.mu.Unlock()
	}
	s.keep, s.ack, s.still = keeper{id: id, acked: acked}, ack{}, ""
	s.use("", nil)
}

// drop gives everything up, because the lease is in doubt.
func (s *strict) drop() {
	s.keep.may, s.keep.held, s.keep.mark, s.still, s.ack = "", "", 0, "", ack{}
	s.use("", nil)
}

// use sets the indices for which the member may write, and the hold under which it may.
func (s *strict) use(held placement.Set, hold *lease.Hold) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.usable, s.hold = held, hold
}

// deliver handles the newest view, and everything that has happened since the last call.
func (s *strict) deliver(v *roster.View, hold *lease.Hold) {
	m := s.m
	last, news := s.said.Load()
	if last.inc == s.keep.id.inc {
		s.keep.acknowledged(last.epoch)
	}
	self, ok := v.Find(s.keep.id.pid)
	if !ok || identityOf(self) != s.keep.id {
		if s.keep.epoch != 0 && v.Epoch > s.keep.epoch && !ok { // the group has removed us
			s.keep.may, s.keep.held, s.still = "", "", ""
			s.show(v, &roster.Member{}, false)
			m.repeat(hold)
		}
		s.ack = ack{}
		if ok && self.Inc == s.keep.id.inc {
			m.repeat(hold) // the view has a former membership of this incarnation, or another's wish
		}
		return // the view is older than this membership
	}
	if self.Refused {
		m.group.end(ErrMismatch)
		return
	}
	s.keep.see(v)
	if m.cfg.Mode == Default { // the member follows each view at once
		s.keep.held = s.keep.may
	}
	s.still = s.still.Intersect(s.keep.may)
	s.mu.Lock()
	s.hold = hold
	s.mu.Unlock()
	s.show(v, self, false)
	s.acknowledge(hold, news)
	m.mu.Lock()
	differs := self.Ask != m.ask
	m.mu.Unlock()
	if differs && s.ack.step != writing {
		m.repeat(hold)
	}
	s.raise(v, hold)
}

// show passes what is held to the group.
func (s *strict) show(v *roster.View, self *roster.Member, more bool) {
	pid, held := s.keep.id.pid, s.keep.held
	d := delivery{share: shareInView(pid, v), stands: empty(self) || s.m.cfg.Partitions > 0, more: more}
	s.mu.Lock()
	d.hold = s.hold
	s.mu.Unlock()
	fenced := !placement.ParseKind(v.Kind).Partitioned && s.m.cfg.Mode != Default // the member has only the indices that it holds
	if fenced {
		total := d.share.Total
		d.share = shareOf(held)
		d.share.Total, d.share.Epoch = total, v.Epoch
	}
	d.parts = partitionsOf(pid, s.m.cfg.Zone, v, held)
	d.members = sync.OnceValue(func() []Placed {
		placed, _ := placements(pid, v)
		for i := range placed {
			if fenced && placed[i].Self {
				placed[i] = placedAt(pid, held)
				placed[i].Self, placed[i].Incarnation, placed[i].Standing = true, self.Inc, standingOf(self)
			}
		}
		return placed
	})
	s.m.group.accept(d)
}

// acknowledge takes the next step of s.ack. news is closed when another wish is stored.
func (s *strict) acknowledge(hold *lease.Hold, news <-chan struct{}) {
	a := &s.ack
	switch due := s.keep.due(); {
	case due != 0 && due != a.epoch:
		*a = ack{step: stopping, epoch: due, state: s.m.group.state.Load().number}
	case due == 0 && !s.keep.open():
		*a = ack{}
	case due == 0 && a.step != stored:
		*a = ack{step: stored, again: time.Now().Add(ackAgain)}
	}
	handled, more := s.m.group.handled.Load()
	switch {
	case a.step == stopping && handled < a.state:
		a.progress = more
	case a.step == stopping:
		a.step, a.progress = writing, news
		s.use(s.keep.held, hold) // no more writes for indices that are no longer held
		s.m.mu.Lock()
		s.m.acked = max(s.m.acked, a.epoch)
		s.m.mu.Unlock()
		s.m.repeat(hold)
	case a.step == writing:
		a.progress = news
	}
}

// wrote tells the feeder up to which epoch a stored wish acknowledges, if that is new.
func (s *strict) wrote(inc, acked uint64) {
	if acked == 0 {
		return
	}
	now := said{inc, acked}
	s.said.Update(func(old said) (said, bool) { return now, now != old })
}

// raise starts to raise the fences of the indices that were granted and are not held yet.
func (s *strict) raise(v *roster.View, hold *lease.Hold) {
	wanted := s.keep.wanted()
	if wanted == "" || s.raising {
		return
	}
	s.raising, s.still = true, wanted
	id := s.keep.id
	s.m.wg.Go(func() {
		ctx, cancel := context.WithCancel(s.m.stop)
		defer cancel()
		defer context.AfterFunc(hold.Context(0), cancel)()
		grants, foreign := raiseAll(ctx, s.m.host.Session.Bucket(), s.m.cfg, wanted, id, v)
		if foreign != "" && foreign != s.foreign {
			s.m.cfg.Logger.Warn("an index has no holder until somebody removes the record of its fence",
				"group", s.m.cfg.Group, "pid", id.pid, "err", &lease.ForeignError{Key: foreign})
		}
		s.foreign = foreign
		if len(grants) < wanted.Count() {
			pause.Backoff(ctx, 3)
		}
		s.raised <- grants
	})
}

// took lets the member act on the indices whose fences it has raised.
func (s *strict) took(grants map[int]*grant, v *roster.View) {
	s.raising = false
	got := placement.SetOf(maps.Keys(grants)).Intersect(s.still)
	s.still = ""
	if got == "" {
		return
	}
	s.keep.fenced(got)
	s.mu.Lock()
	for i := range got.All() {
		s.grants[i] = grants[i]
	}
	s.usable = s.usable.Union(got)
	s.mu.Unlock()
	if self, ok := v.Find(s.keep.id.pid); ok && identityOf(self) == s.keep.id && v.Epoch == s.keep.epoch {
		s.show(v, self, true)
	}
}

// valid reports whether the lease is still held, by the local clock.
func (s *strict) valid() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hold != nil && s.hold.Valid(0)
}

// whileHeld returns a context that also ends Grace before the lease does.
func (s *strict) whileHeld(ctx context.Context) (context.Context, context.CancelFunc) {
	s.mu.Lock()
	hold := s.hold
	s.mu.Unlock()
	ctx, cancel := context.WithCancelCause(ctx)
	if hold == nil {
		cancel(ErrNotHeld)
		return ctx, func() {}
	}
	stop := context.AfterFunc(hold.Context(s.m.cfg.Grace), func() { cancel(ErrNotHeld) })
	return ctx, func() { stop(); cancel(nil) }
}

// granted returns the grant of an index and the hold, as long as the member may write for the index. Otherwise it returns nil.
func (s *strict) granted(index int) (*grant, *lease.Hold) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hold == nil || !s.hold.Valid(0) || !s.usable.Has(index) {
		return nil, nil
	}
	return s.grants[index], s.hold
}
