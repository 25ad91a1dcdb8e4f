package lease

import (
	"context"
	"errors"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// awaitProcessExit watches the process of incarnation inc of pid. When the process exits, it marks the
// incarnation as dead and returns nil. It retries until that write succeeds or the incarnation is
// over. The guard is the claim of the PID, so the write can neither end a later incarnation, nor
// replace the record that the process has left before it exited.
func (s *Session) awaitProcessExit(ctx context.Context, pid string, inc uint64) error {
	claim, err := s.b.Get(ctx, bucketkey.PIDClaim(pid))
	if err != nil {
		return err
	}
	r, err := ParsePID(claim)
	switch {
	case err != nil:
		return err
	case claim.Rev != inc || !r.Held():
		return errors.New("it is not the holder of its PID")
	}
	if err := s.awaitExit(ctx, r.Process); err != nil {
		return err
	}
	s.cfg.Logger.Info("the process that holds a PID has exited", "pid", pid, "incarnation", inc, "process", r.Process)

	// Unlike pause.Retry, this ends on either of two results, and no error is final.
	for n := 0; ; n++ {
		last, err := s.b.Get(ctx, bucketkey.Session(pid))
		if err == nil && s.markDead(ctx, pid, inc, claim, last, claim) == nil {
			return nil
		}
		if over, err := s.IsOver(ctx, pid, inc); err == nil && over {
			return nil
		}
		if err := pause.Backoff(ctx, n); err != nil {
			return err
		}
	}
}

// isSession reports whether e is the session of incarnation inc. Unless the lease has been waited
// for, no other session may guard markDead: with an absent record or that of another incarnation,
// the write could end a later, live incarnation.
func isSession(e kv.Entry, inc uint64) bool {
	r, err := ParseSession(e)
	return err == nil && r.Inc == inc
}

// awaitOtherProcess is awaitExit, but returns an error if process is this process.
func awaitOtherProcess(ctx context.Context, process string) error {
	if process == thisProcess() {
		return errors.New("it is this process")
	}
	return awaitExit(ctx, process)
}
