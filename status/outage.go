package status

import (
	"cmp"
	"context"
	"errors"

	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/outage"
)

// An OutageError means that the fabric cannot be read, because its bucket has no leader. That lasts a few seconds while the
// servers of a cluster elect one, and otherwise until the Problem is fixed.
type OutageError struct {
	// Problem has the code [CodeNATSNoQuorum] or [CodeNATSStorageFull]. Servers that have reached their storage limit look
	// like servers without a quorum for the first seconds.
	Problem Problem

	err error
}

func (e *OutageError) Error() string { return e.Problem.Text + ": " + e.Problem.Fix }
func (e *OutageError) Unwrap() error { return e.err }

// explainOutage returns an OutageError if err says that the bucket has no leader, and otherwise err.
func (r *reader) explainOutage(ctx context.Context, err error) error {
	if !errors.Is(err, kv.ErrNoLeader) {
		return err
	}
	cause := stallCauses[r.bucket.WhyNoLeader(ctx)]
	return &OutageError{Problem{Code: cause.code, Severity: Critical, Text: cause.text, Fix: cause.fix}, err}
}

// outageCode returns the code of an OutageError in err, or "".
func outageCode(err error) Code {
	if outage, ok := errors.AsType[*OutageError](err); ok {
		return outage.Problem.Code
	}
	return ""
}

// beginCall starts a call that only reads, so that its error can say if NATS is unreachable.
func (c Config) beginCall(ctx context.Context) outage.Call {
	if c.Node != nil {
		return c.monitor().Begin(ctx, outage.NoEffect)
	}
	return c.monitor().BeginOn(ctx, cmp.Or(c.Control, c.Conn), outage.NoEffect)
}

// monitor returns the monitor of the node, or nil if there is no node.
func (c Config) monitor() *outage.Monitor {
	if c.Node == nil {
		return nil
	}
	return inside.Host(c.Node).Outage
}
