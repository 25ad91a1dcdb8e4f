package random

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
)

// checkError fails if the error of a call would mislead the program.
func (a *actor) checkError(ctx context.Context, cb *callbacks, what string, err error) {
	endsNode := what == "Node.Leave" || what == "Node.Drain" || what == leaveInDrain
	if err == nil || endsNode || errors.Is(err, fabric.ErrClosed) {
		return
	}

	nodeHasLeft := a.node != nil && context.Cause(a.node.Context()) == fabric.ErrClosed
	reportsFault := errors.Is(err, fabric.ErrDisconnected) || errors.Is(err, fabric.ErrLost)
	var reason string
	switch {
	case errors.Is(err, nats.ErrConnectionClosed) && nodeHasLeft:
		reason = "its node has left, so it must match fabric.ErrClosed"
	case errors.Is(err, context.Canceled) && ctx.Err() == nil && !cb.hasRun():
		reason = "its context is live"
	case reportsFault && len(a.run.faults) == 0:
		reason = "the plan has no faults"
	default:
		return
	}
	failf("wrong error: %s of %s returns %q, but %s", what, a.label, err, reason)
}
