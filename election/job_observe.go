package election

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// An observedJob is what an operation knows about a job without holding its claim.
type observedJob struct {
	jobRecord
	entry  kv.Entry  // that holds the record
	leader Leader    // read after the record; its PID is empty if nobody leads
	now    time.Time // on the server's clock
}

// observeJob reads the job record, then the leader, and then the server's clock.
func (e *Election) observeJob(ctx context.Context) (job observedJob, err error) {
	session := e.host.Session
	job.entry, err = session.Bucket().Get(ctx, bucketkey.ElectionValue(e.cfg.Name, electionrecord.JobValue))
	if errors.Is(err, kv.ErrNoBucket) {
		return job, nil
	}
	if err != nil {
		return job, e.publicError(err)
	}
	value, err := lease.ValueOf(job.entry)
	if err != nil {
		return job, e.publicError(err)
	}
	job.jobRecord, err = e.parseJobRecord(value)
	if err != nil {
		return job, err
	}

	holder, err := session.Holder(ctx, e.key)
	if err != nil {
		return job, e.publicError(err)
	}
	job.leader = leaderOf(holder)
	job.now, err = session.Bucket().Clock(ctx)
	return job, e.publicError(err)
}

func (job *observedJob) runState() RunState { return job.State(job.leader.PID, job.now) }

// storeUnclaimed writes the changed job record by compare-and-set, without the claim, which a
// passive node cannot take. No later leader can miss the write: a leader's first read rewrites the
// record by compare-and-set too, so it either returns this write or makes it fail. Only job.leader
// can overwrite it unseen.
func (e *Election) storeUnclaimed(ctx context.Context, job observedJob) error {
	value, err := json.Marshal(job.jobRecord)
	if err != nil {
		return err
	}
	return e.host.Session.PutUnfenced(ctx, job.entry.Key, job.entry.Rev, value, 0)
}
