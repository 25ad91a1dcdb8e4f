package election

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/electionrecord"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/level"
)

const (
	// cancelLevel is the protocol level from which a leader understands opCancel.
	cancelLevel = 4
	// cancelCheckTimeout limits the leader's read of a stored request to cancel.
	cancelCheckTimeout = time.Second
)

// AskCancel cancels the job's current run, on whichever process it runs, and returns the run when it has stopped. The
// context of the job's function is canceled with the cause [ErrCanceled]. If the function then returns an error, the run
// is stored as canceled: unlike after [Election.AskResign], no other process resumes it, and the job waits for its next
// time. Times that have passed during the run are skipped. If the function returns nil, the run has succeeded.
// Checkpoints are kept for [Election.RunNow].
//
// The error wraps [ErrNotRunning] if no run is in progress, and [errors.ErrUnsupported] if it runs in a release before
// 0.4.0. If ctx is done after the leader has received the request, the cancellation continues. The node needs
// [fabric.RoleCandidate] with the permissions for this election, and may be passive.
func (e *Election) AskCancel(ctx context.Context) (Run, error) {
	if e.host.Session.OwnOnly() {
		return Run{}, e.publicError(fabric.ErrNotCandidate)
	}
	leader, run, err := e.currentRun(ctx)
	if err != nil {
		return run, err
	}
	session, _, err := lease.AliveAs(ctx, e.host.Session.Bucket(), string(leader.PID))
	if err == nil && level.Of(session.Level) < cancelLevel {
		err = fmt.Errorf("%w: %s uses a release before 0.4.0, which cannot cancel a run", errors.ErrUnsupported, leader.PID)
	}
	if err == nil {
		err = electionrecord.StoreRunRequest(ctx, e.host.Session, e.cfg.Name, electionrecord.CancelRequest(leader.Token))
	}
	if err == nil {
		_, err = e.requestStepDown(ctx, leader, controlMsg{Op: opCancel}, leader.endedBefore)
	}
	if err != nil {
		return run, e.publicError(fmt.Errorf("cancel the run: %w", err))
	}
	runs, err := e.Runs(ctx)
	for _, stored := range runs {
		if stored.isSameRun(run) {
			run = stored
		}
	}
	return run, err
}

// currentRun returns the run that is in progress, and the leader that runs it.
func (e *Election) currentRun(ctx context.Context) (Leader, Run, error) {
	leader, err := e.Leader(ctx)
	if err != nil && !errors.Is(err, ErrNoLeader) {
		return leader, Run{}, err
	}
	run, err := e.lastRun(ctx)
	if err == nil && (leader.PID == "" || run.PID != leader.PID || !run.Ended.IsZero() || !run.Interrupted.IsZero()) {
		err = e.publicError(ErrNotRunning)
	}
	return leader, run, err
}

// handleCancel cancels the term's run if the request is also in the bucket. Any candidate may send the signal, but only
// one with the permissions for this election can store the request. handleCancel does not block.
func (t *Term) handleCancel() {
	if t.ctx.Err() != nil || t.Run().Began.IsZero() || !t.checkingCancel.CompareAndSwap(false, true) {
		return
	}
	exit := t.e.host.Session.Enter()
	go func() {
		defer exit()
		defer t.checkingCancel.Store(false) // the requester resends its signal, so a failed read is retried
		ctx, cancel := context.WithTimeout(t.ctx, cancelCheckTimeout)
		defer cancel()
		if stored, _ := electionrecord.HasRunRequest(ctx, t.e.host.Session, t.e.cfg.Name, electionrecord.CancelRequest(t.Token())); stored {
			t.cancel(ErrCanceled)
			t.e.cfg.Logger.Info("canceling the run on request", "election", t.e.cfg.Name, "pid", t.e.node.PID())
		}
	}()
}

// canceled reports whether the term has ended because of [Election.AskCancel].
func (t *Term) canceled() bool { return errors.Is(context.Cause(t.ctx), ErrCanceled) }
