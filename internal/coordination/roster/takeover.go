package roster

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
)

// A coordinator that seems to have crashed is replaced at once, without waiting for its lease (see
// docs/internals/decisions/views.md). The evidence is that two probes find no responder. Missing beacons
// are no evidence, because a busy coordinator is late, too.

const (
	// newcomerProbeGap is the delay between the two probes with which a joining node checks that the
	// coordinator is gone. It is short, because that node cannot work without a view. A standby uses the
	// usual probeDelays, which give a live coordinator time to reconnect.
	newcomerProbeGap = 80 * time.Millisecond
	// A standby that is in a balance group polls the fabric's coordinator. The first in line does so every
	// firstPollInterval, the second every pollIntervalStep, the third every two pollIntervalStep, and so
	// on.
	firstPollInterval = 250 * time.Millisecond
	pollIntervalStep  = time.Second
)

// claimPolicy returns how to acquire the claim. A node that is no standby is a newcomer, which does not
// wait for a live coordinator.
func (r *Roster) claimPolicy(standby bool) lease.Policy {
	p := lease.Policy{NoWait: !standby}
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

// probeTwice returns noResponder if two probes of pid, with the delay between in between, both find
// none. If this node has just reconnected, it waits longer, because pid may be reconnecting too.
func (r *Roster) probeTwice(ctx context.Context, pid string, between time.Duration) probeResult {
	cfg := r.fabricRoster().cfg
	if first := cfg.Probe.run(ctx, pid); first != noResponder {
		return first
	}
	if pause.For(ctx, between) != nil {
		return probeFailed
	}
	if wait := cfg.Evidence.reconnectGraceLeft(); wait > 0 && pause.For(ctx, wait) != nil {
		return probeFailed
	}
	return cfg.Probe.run(ctx, pid)
}

// checkAbsentAsNewcomer returns nil if the coordinator h is absent, and has not added this node to the view
// meanwhile.
func (r *Roster) checkAbsentAsNewcomer(ctx context.Context, h lease.Holder) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() { // a view that includes this node proves that h is alive
		defer cancel()
		_ = r.Await(ctx, func(v *View) (bool, <-chan struct{}, error) { return r.isMemberOf(v), nil, nil })
	})
	result := r.probeTwice(ctx, h.PID, newcomerProbeGap)
	if result == inconclusive { // a node in the cluster of h can tell
		r.fabricRoster().cfg.Evidence.Report(h.PID, h.Inc, Unheard)
	}
	if result != noResponder {
		return lease.ErrTaken
	}
	// If the stored view includes this node, the coordinator is alive and only its messages do not arrive,
	// for example because two servers have lost their route.
	if v, err := r.readStoredView(ctx); err != nil || r.isMemberOf(v) {
		r.requestRead()
		return lease.ErrTaken
	}
	if r.cfg.Members != nil { // the group keeps h as a member until the fabric drops it
		r.fabricRoster().cfg.Evidence.Report(h.PID, h.Inc, Unheard)
	}
	return nil
}

// isMemberOf reports whether v includes the current incarnation of this node.
func (r *Roster) isMemberOf(v *View) bool {
	st, _ := r.cfg.Session.State()
	m, _ := v.Find(r.cfg.Session.PID())
	return st.Hold != nil && m.Inc == st.Hold.Incarnation
}

// reportAbsentCoordinator runs on a joining node that may not become coordinator. If the node is not in the
// view yet, it probes the coordinator. If the probe finds no responder, it reports that to the nodes that
// may take over.
func (r *Roster) reportAbsentCoordinator(ctx context.Context) {
	err := r.Await(ctx, func(v *View) (bool, <-chan struct{}, error) { return v.Epoch > 0, nil, nil })
	v, fabric := r.view.Get(), r.fabricRoster()
	coordinator, ok := v.Find(v.PID)
	if err != nil || !ok || r.isMemberOf(v) {
		return
	}
	if result := fabric.cfg.Probe.run(ctx, v.PID); result == noResponder || result == inconclusive {
		fabric.cfg.Evidence.Report(v.PID, coordinator.Inc, Unheard)
	}
}

// awaitDepartureFromFabric returns nil when h, the coordinator of a group, has departed from the fabric's
// view. The fabric's coordinator has already probed it then.
func (r *Roster) awaitDepartureFromFabric(ctx context.Context, h lease.Holder) error {
	return r.cfg.Members.Await(ctx, func(v *View) (bool, <-chan struct{}, error) {
		m, _ := v.Find(h.PID)
		gone := func(d Departure) bool { return d.PID == h.PID && d.Inc == h.Inc }
		return m.Inc != h.Inc && slices.ContainsFunc(v.Gone, gone), nil, nil
	})
}

// awaitAbsenceAsStandby returns nil when h, the fabric's coordinator, is absent. It probes at once, and
// after each report about h.
func (r *Roster) awaitAbsenceAsStandby(ctx context.Context, h lease.Holder) error {
	var reported <-chan struct{}
	if r.isMemberOf(r.view.Get()) { // in a burst of joins, the newcomers need not all subscribe
		signs, stop, err := r.cfg.Evidence.listen(h.PID)
		if err != nil {
			return err
		}
		defer stop()
		reported = signs
	}
	for asked := time.Now(); r.probeTwice(ctx, h.PID, probeDelays[Unheard].second) != noResponder; asked = time.Now() {
		if err := r.awaitProbeTrigger(ctx, h.PID, asked, reported); err != nil {
			return err
		}
	}
	return nil
}

// awaitProbeTrigger waits for a reason to probe the coordinator pid: a report, or a delay while this node
// is not in the view. A member of a balance group also polls, because its share depends on the coordinator;
// a poll without a responder counts as a report. So an idle fabric without groups sends no probes.
func (r *Roster) awaitProbeTrigger(ctx context.Context, pid string, asked time.Time, reported <-chan struct{}) error {
	for {
		v, newer := r.view.Load()
		groups, regrouped := r.cfg.Session.Groups()
		me, _ := v.Find(r.cfg.Session.PID())
		var due, poll <-chan time.Time
		if place := v.countOlderCandidates(me.Inc); !r.isMemberOf(v) {
			due = time.After(pollIntervalStep - time.Since(asked))
		} else if groups > 0 && place < maxStandbys {
			poll = time.After(r.cfg.Session.UntilRenewalTick(max(firstPollInterval, time.Duration(place)*pollIntervalStep)))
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

// A takeover says how this node became the coordinator.
type takeover struct {
	incarnation      // the coordinator that was deposed; zero if the claim was free
	newcomer    bool // this node was no standby, so it used the short newcomerProbeGap
}

// probeAfterTakeover runs on every new coordinator. Members may have crashed while nobody collected reports,
// and a predecessor that has left takes its suspicions with it. So the coordinator probes a deposed predecessor
// and some members of the last view. If many are absent, the failureDetector leaves them to their leases.
func (t *memberTracker) probeAfterTakeover(ctx context.Context, queue *reportQueue) {
	last := queue.takeover
	if t.Evidence == nil {
		return
	}
	if last.pid != "" && !last.newcomer && t.Probe.run(ctx, last.pid) == noResponder {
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
		if wait := t.Evidence.reconnectGraceLeft(); wait > 0 {
			_ = pause.For(ctx, wait) // the others may be reconnecting too; the loop sees whether ctx has ended
		}
		for _, id := range ids {
			if ctx.Err() == nil && t.Probe.run(ctx, id.pid) == noResponder {
				queue.offer(report{id, Unheard})
			}
		}
	})
}
