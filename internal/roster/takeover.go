package roster

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// A coordinator that seems to have ended is replaced at once, and not when its lease has run out (ADR 4). The evidence is
// that the server, asked twice, knows no receiver for it. Silence is no evidence: a busy coordinator is late, too.

const (
	// newcomerProbeGap is the time between the two questions of a newcomer, which needs a view. A standby takes as long as a
	// coordinator does with any other member. By then, a process that lives may have connected again.
	newcomerProbeGap = 80 * time.Millisecond
	// firstPollInterval is how often the first standby in line polls the coordinator of the fabric, if it is in a balance
	// group. The second polls every askLater, the third every two askLater, and so on.
	firstPollInterval = 250 * time.Millisecond
	pollIntervalStep  = time.Second
)

// claimPolicy returns how to acquire the claim. A node that is not near is a newcomer, and does not wait for a coordinator
// that is there.
func (r *Roster) claimPolicy(standby bool) lease.Policy {
	p := lease.Policy{Free: !standby}
	switch {
	case r.fabricRoster().cfg.Probe == nil:
	case !standby:
		p.Depose = r.checkAbsentAsNewcomer
	case r.cfg.Members != nil:
		p.Depose = r.awaitDepartureFromFabric
	default:
		p.Depose = r.awaitAbsenceAsStandby
	}
	return p
}

// fabricRoster returns the roster of the fabric's members.
func (r *Roster) fabricRoster() *Roster {
	if r.cfg.Members != nil {
		return r.cfg.Members
	}
	return r
}

// probeTwice asks the server for pid twice, with a pause in between. It reports whether it found nobody both times. If this
// node has just connected again, absent waits first, because pid may be about to do the same.
func (r *Roster) probeTwice(ctx context.Context, pid string, between time.Duration) bool {
	cfg := r.fabricRoster().cfg
	if cfg.Probe.run(ctx, pid) != noResponder || pause.For(ctx, between) != nil {
		return false
	}
	if wait := cfg.Evidence.reconnectGraceLeft(); wait > 0 && pause.For(ctx, wait) != nil {
		return false
	}
	return cfg.Probe.run(ctx, pid) == noResponder
}

// checkAbsentAsNewcomer returns nil if the coordinator h is absent now, and has not placed this node meanwhile.
func (r *Roster) checkAbsentAsNewcomer(ctx context.Context, h lease.Holder) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() { // a view with this node answers the question
		defer cancel()
		_ = r.Await(ctx, func(v *View) (bool, <-chan struct{}, error) { return r.isMemberOf(v), nil, nil })
	})
	if !r.probeTwice(ctx, h.PID, newcomerProbeGap) {
		return lease.ErrTaken
	}
	// If the view has this node, the coordinator lives, and its messages do not arrive here. Two servers may have lost each other.
	if v, err := r.readStoredView(ctx); err != nil || r.isMemberOf(v) {
		r.requestRead()
		return lease.ErrTaken
	}
	if r.cfg.Members != nil { // the group has the coordinator as a member for as long as the fabric has
		r.fabricRoster().cfg.Evidence.Report(h.PID, h.Inc, Unheard)
	}
	return nil
}

// isMemberOf reports whether v has the present incarnation of this node.
func (r *Roster) isMemberOf(v *View) bool {
	st, _ := r.cfg.Session.State()
	m, _ := v.Find(r.cfg.Session.PID())
	return st.Hold != nil && m.Inc == st.Hold.Incarnation
}

// reportAbsentCoordinator is for a newcomer that may not coordinate. If the coordinator is absent, knock reports that to those who may.
func (r *Roster) reportAbsentCoordinator(ctx context.Context) {
	err := r.Await(ctx, func(v *View) (bool, <-chan struct{}, error) { return v.Epoch > 0, nil, nil })
	v, fabric := r.view.Get(), r.fabricRoster()
	coordinator, ok := v.Find(v.PID)
	if err == nil && ok && !r.isMemberOf(v) && fabric.cfg.Probe.run(ctx, v.PID) == noResponder {
		fabric.cfg.Evidence.Report(v.PID, coordinator.Inc, Unheard)
	}
}

// awaitDepartureFromFabric returns nil when the coordinator h of a group has departed from the fabric's view. The coordinator of the
// fabric has asked the server for it then.
func (r *Roster) awaitDepartureFromFabric(ctx context.Context, h lease.Holder) error {
	return r.cfg.Members.Await(ctx, func(v *View) (bool, <-chan struct{}, error) {
		m, _ := v.Find(h.PID)
		gone := func(d Departure) bool { return d.PID == h.PID && d.Inc == h.Inc }
		return m.Inc != h.Inc && slices.ContainsFunc(v.Gone, gone), nil, nil
	})
}

// awaitAbsenceAsStandby returns nil when the coordinator h of the fabric is absent. It asks at once, and after each report
// about h.
func (r *Roster) awaitAbsenceAsStandby(ctx context.Context, h lease.Holder) error {
	var reported <-chan struct{}
	if r.isMemberOf(r.view.Get()) { // a crowd of newcomers does not listen
		signs, stop, err := r.cfg.Evidence.listen(h.PID)
		if err != nil {
			return err
		}
		defer stop()
		reported = signs
	}
	for asked := time.Now(); !r.probeTwice(ctx, h.PID, probeDelays[Unheard].second); asked = time.Now() {
		if err := r.awaitProbeTrigger(ctx, h.PID, asked, reported); err != nil {
			return err
		}
	}
	return nil
}

// awaitProbeTrigger waits until there is a reason to ask for the coordinator pid. Without a report, a node asks only while it
// waits for a view. If its shares depend on the coordinator, it polls, and a 503 is such a report. So an idle fabric
// without groups sends nothing more.
func (r *Roster) awaitProbeTrigger(ctx context.Context, pid string, asked time.Time, reported <-chan struct{}) error {
	for {
		v, newer := r.view.Load()
		groups, regrouped := r.cfg.Session.Groups()
		me, _ := v.Find(r.cfg.Session.PID())
		var due, poll <-chan time.Time
		if place := v.countOlderCandidates(me.Inc); !r.isMemberOf(v) {
			due = time.After(pollIntervalStep - time.Since(asked))
		} else if groups > 0 && place < maxStandbys {
			poll = time.After(r.cfg.Session.Beat(max(firstPollInterval, time.Duration(place)*pollIntervalStep)))
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-reported:
			return nil
		case <-due:
			return nil
		case <-poll:
			r.cfg.Poll(pid)
		case <-newer:
		case <-regrouped:
		}
	}
}

// A takeover says how this node has become the coordinator.
type takeover struct {
	incarnation      // from which it has taken the claim on evidence; zero if the claim was free
	newcomer    bool // it did not stand by, so its two questions came sooner than those for any other member
}

// probeAfterTakeover is for a coordinator that has taken over on evidence, or as a newcomer. Other members may have died with the
// one before, and nobody took reports meanwhile. So it asks for that one, and for some more members of the last view. If
// it finds many gone, the cause is probably not with them: see doubts.
func (t *memberTracker) probeAfterTakeover(ctx context.Context, queue *reportQueue) {
	last := queue.takeover
	if last.pid == "" && !last.newcomer {
		return
	}
	if !last.newcomer && t.Probe.run(ctx, last.pid) == noResponder {
		t.detector.markFailed(last.incarnation, Unheard)
	}
	var ids []incarnation
	if last.pid != "" {
		ids = append(ids, last.incarnation)
	}
	for _, m := range t.initialView.Members[:min(len(t.initialView.Members), smallRosterSize)] {
		if m.PID != last.pid && m.PID != t.Session.PID() {
			ids = append(ids, incarnation{m.PID, m.Inc})
		}
	}
	t.probes.Go(func() {
		for _, id := range ids {
			if ctx.Err() == nil && t.Probe.run(ctx, id.pid) == noResponder {
				queue.offer(report{id, Unheard})
			}
		}
	})
}
