package election

import (
	"context"
	"encoding/json"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// preemptTimeout limits each read or write of the preemption record. After an error the leader hands over without a
// delay, because the backoff must never be the reason why a preferred candidate does not lead.
const preemptTimeout = 2 * time.Second

// servePreemption waits out the backoff that the last preemption has earned, and then ends the term in favor of
// the best candidate that still wants to preempt. At most one call per term runs at a time: see
// candidateQueue.preempting.
func (t *Term) servePreemption() {
	log := t.e.cfg.Logger.With("election", t.e.cfg.Name, "pid", t.e.node.PID())
	record, now, err := t.assessPreemption()
	if err != nil {
		log.Debug("cannot check for earlier preemptions", "err", err)
	} else if delay := record.NotBefore.Sub(now); delay > 0 {
		log.Warn("delaying preemption, because the preferred candidate stopped leading soon after it took over",
			"candidate", record.PID, "short_terms", record.ShortTerms, "delay", delay.Round(time.Second))
		if pause.For(t.ctx, delay) != nil {
			return
		}
		now = record.NotBefore
	}
	next, ok := t.queue.takePreemptor()
	if !ok {
		return
	}
	if err == nil {
		record = electionrecord.Preemption{PID: next.pid, Priority: next.priority, At: now, ShortTerms: record.ShortTerms}
		if err := t.storePreemption(record); err != nil {
			log.Debug("cannot record the preemption", "err", err)
		}
	}
	t.requestHandover(next.pid)
}

// assessPreemption reads the record of the last preemption and the server's clock. If that preemption turns out to have
// led to a short term, it stores the resulting backoff, for later leaders and for package status.
func (t *Term) assessPreemption() (record electionrecord.Preemption, now time.Time, err error) {
	ctx, cancel := context.WithTimeout(t.ctx, preemptTimeout)
	defer cancel()
	session := t.e.host.Session
	value, err := session.Entry(ctx, bucketkey.ElectionValue(t.e.cfg.Name, electionrecord.PreemptionValue))
	if err != nil {
		return record, now, err
	}
	if now, err = session.Bucket().Clock(ctx); err != nil {
		return record, now, err
	}
	stored, ok := electionrecord.ParsePreemption(value)
	if !ok { // there is no record yet
		return record, now, nil
	}
	leader := electionrecord.PreemptedLeader{Priority: t.e.cfg.Priority, Since: now.Add(-time.Since(t.grant.Since)), Lease: t.e.node.Lease()}
	record = stored.Assess(leader, now)
	if record.ShortTerms > stored.ShortTerms {
		err = t.storePreemption(record)
	}
	return record, now, err
}

func (t *Term) storePreemption(record electionrecord.Preemption) error {
	ctx, cancel := t.e.host.Session.Bucket().WithStallTimeout(t.ctx, kv.ClassValue, preemptTimeout)
	defer cancel()
	value, err := json.Marshal(record)
	if err != nil {
		return err
	}
	return t.Put(ctx, electionrecord.PreemptionValue, value)
}
