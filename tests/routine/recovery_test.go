package routine

import (
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// reportLongOutage adds a skipped subtest, which the summary of .ci/run counts. Call it outside the
// bubble, because a test that skips inside one is reported as passed.
func reportLongOutage(t *testing.T) {
	t.Run("progress", func(t *testing.T) {
		t.Skip("progress not checked: the servers had an outage for which the lease is too short")
	})
}

// noteLongOutage excuses the pauses and failures in p, but neither two holders nor a lost message.
func (s *system) noteLongOutage(p period) {
	s.t.Logf("long outage: progress is not checked from %s to %s", p.from.Format(timeFormat), p.to.Format(timeFormat))
	s.timeline.longOutage = p
	s.timeline.outages = append(s.timeline.outages, p)
}

// awaitRecovery waits until the members are back, and all work has made another step.
func (s *system) awaitRecovery(faultEnded time.Time) {
	began := time.Now()
	for !s.hasRecoveredSince(began) {
		if time.Since(faultEnded) > recoveryTimeout {
			s.t.Errorf("%v after the fault, not all members are back and all work has resumed", recoveryTimeout)
			break
		}
		time.Sleep(100 * time.Millisecond)
	}

	s.holdSteadyNames()
	time.Sleep(2 * time.Second) // until the members that have returned have their partitions
}

// hasRecoveredSince reports whether each process that is not lost has a lease and sees all others,
// and whether each unit of work has advanced since t.
func (s *system) hasRecoveredSince(t time.Time) bool {
	all := slices.DeleteFunc(s.processes(), func(p *process) bool { return p.lost.Load() })
	isOut := func(p *process) bool { return p.node.LeaseLeft() == 0 || len(p.node.View().Members) < len(all) }
	return !slices.ContainsFunc(all, isOut) && s.monitor.allSteppedSince(t)
}

// awaitOrderReplicas waits until all replicas of the group's stream are current. A leader that was
// cut off can need much longer for that than the members need to return.
func (s *system) awaitOrderReplicas() {
	isBehind := func(peer *jetstream.PeerInfo) bool { return !peer.Current }
	for began := time.Now(); time.Since(began) < recoveryTimeout; time.Sleep(500 * time.Millisecond) {
		stream, err := s.callers[thirdHost].js.Stream(natstest.Within(s.t, time.Second), orderStream)
		if err == nil && !slices.ContainsFunc(stream.CachedInfo().Cluster.Replicas, isBehind) {
			s.t.Logf("healing: the replicas of %s were current after another %v", orderStream, time.Since(began))
			return
		}
	}
	s.t.Errorf("%v after the members have returned, a replica of %s is still behind", recoveryTimeout, orderStream)
}

// runAfterRecovery lets enough calls run to show that the fault has left nothing broken.
func (s *system) runAfterRecovery() {
	s.slowdown.Store(3)
	time.Sleep(3 * time.Second)
}
