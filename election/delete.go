package election

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/outage"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// Delete removes an election or a job that is no longer used, with its runs, its checkpoints and
// the values of [Term.Put]. The election disappears from [List] and from package status at once. If
// the name is used again, the election starts empty, so a job may run again in the same period. Its
// fencing tokens are still higher than all earlier ones.
//
// Delete returns the errors of [Election.CheckDelete]. Delete takes the claim like any candidate,
// so it cannot remove values that a leader is using. If the last leader crashed and no member has
// noticed, Delete first waits until that leader's lease has expired. For most jobs, that lease is
// [JobLease], two minutes.
//
// If a process that follows the job's schedule has crashed unnoticed, Delete waits up to 9 s for
// that process to renew its lease, because just after an outage a running process looks crashed
// too. The wait takes at most half of the time to the deadline of ctx. Consecutive calls of Delete
// on one node wait only once for all processes whose leases have the same length. So a short
// deadline of one call also shortens the wait of the other calls. And a process that loses its
// lease during a series of calls gets no wait of its own, so its job can be deleted.
//
// Stop the candidates first. Between two terms, as after an outage, an election has no leader for a
// moment, and Delete then succeeds.
//
// The node must not be passive, and needs [fabric.RoleCandidate]. If Delete fails halfway, call it again.
func (e *Election) Delete(ctx context.Context) (err error) {
	defer e.host.Outage.Begin(ctx, outage.EffectIfSent).Explain(&err)

	// This polls until the claim is free. Unlike pause.Retry, it returns every error.
	for attempt := 0; ; attempt++ {
		if err := e.CheckDelete(ctx); err != nil {
			return err
		}
		if deleted, err := e.tryDelete(ctx); deleted || err != nil {
			return err
		}
		if err := pause.Backoff(ctx, attempt); err != nil {
			return e.publicError(err)
		}
	}
}

// tryDelete deletes an election whose users have no valid lease, unless one of them renews it. If a
// crashed leader still holds the claim, the first call only releases that.
func (e *Election) tryDelete(ctx context.Context) (deleted bool, err error) {
	const anyAge = time.Duration(math.MinInt64)
	session := e.host.Session

	var found lease.ClaimRecord
	keep := func(ctx context.Context, _ string, claim lease.ClaimRecord) (bool, error) {
		found = claim
		if claim.Held() { // this call deletes nothing
			return false, nil
		}
		return electionrecord.IsFollowed(ctx, session, e.cfg.Name)
	}
	names, err := session.ForgetExcept(ctx, e.key, anyAge, false, keep)
	heldByOther := found.Held() && found.PID != session.PID()
	if err != nil || !heldByOther {
		return len(names) > 0, e.publicError(err)
	}

	// A leader whose lease has resumed releases its claim and campaigns again. A retry would come
	// between those two steps.
	holder, alive, err := lease.AliveAs(ctx, session.Bucket(), found.PID)
	if alive && holder.Inc == found.Inc {
		return false, &InUseError{Election: e.cfg.Name, Users: []fabric.PID{fabric.PID(found.PID)}}
	}
	return false, e.publicError(err)
}

// CheckDelete returns the error with which [Election.Delete] would refuse now, or nil. It changes nothing, and also
// works on a passive node.
//
// The error wraps [ErrNoElection] if the election does not exist. It is an [*InUseError] if the election has a leader,
// or if processes follow its schedule. A process that has crashed counts until its lease has expired. Crontabs that
// call [Election.Once] cannot be detected; they recreate the job.
// So the error also wraps [ErrInUse] while the run of such a crontab waits for its retry, which
// [Election.AskCancel] ends.
func (e *Election) CheckDelete(ctx context.Context) (err error) {
	defer e.host.Outage.Begin(ctx, outage.NoEffect).Explain(&err)

	entry, err := e.host.Session.Bucket().Get(ctx, e.key)
	if errors.Is(err, kv.ErrNoBucket) || err == nil && entry.Value == nil {
		return e.publicError(ErrNoElection)
	}
	if err != nil {
		return e.publicError(err)
	}
	claim, err := lease.ParseClaim(entry)
	if err != nil {
		return e.publicError(err)
	}
	if claim.Deleted {
		return e.publicError(ErrNoElection)
	}
	users, err := e.users(ctx)
	if err != nil {
		return e.publicError(err)
	}
	if len(users) > 0 {
		return &InUseError{Election: e.cfg.Name, Users: users}
	}
	return e.checkNoCallAwaitsRetry(ctx)
}

// checkNoCallAwaitsRetry returns an error that wraps ErrInUse if calls of Once may be in a backoff.
func (e *Election) checkNoCallAwaitsRetry(ctx context.Context) error {
	job, err := e.observeJob(ctx)
	switch {
	case errors.Is(err, ErrForeign): // deleting is the way to get rid of such a value
		return nil
	case err == nil && job.Since.IsZero() && job.runState() == RunInBackoff:
		return e.publicError(fmt.Errorf("%w: its run waits for a retry, so cancel that first", ErrInUse))
	}
	return err
}

// waitingUsersTimeout limits how long a refusal waits for the leader to name the waiting candidates.
const waitingUsersTimeout = time.Second

// users returns the PIDs of the leader, the waiting candidates and the schedule's followers, sorted.
func (e *Election) users(ctx context.Context) (pids []fabric.PID, err error) {
	leader, err := e.host.Session.Holder(ctx, e.key)
	if err != nil {
		return nil, err
	}
	if leader.PID != "" {
		pids = append(pids, fabric.PID(leader.PID))
		askCtx, cancel := context.WithTimeout(ctx, waitingUsersTimeout)
		defer cancel()
		waiting, _ := e.Waiting(askCtx) // the leader alone is reason enough to refuse
		for _, c := range waiting {
			pids = append(pids, c.PID)
		}
	}
	followers, err := e.activeFollowers(ctx)
	for _, f := range followers {
		pids = append(pids, fabric.PID(f.PID))
	}
	slices.Sort(pids)
	return slices.Compact(pids), err
}
