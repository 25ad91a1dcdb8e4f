package status

import (
	"cmp"
	"context"
	"errors"

	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/outage"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// An OutageError means that the fabric cannot be read, because its bucket or JetStream as a whole
// has no leader, or JetStream does not reply although its server does. That lasts a few seconds
// while the servers of a cluster elect a leader, and otherwise until the Problem is fixed.
type OutageError struct {
	// Problem has the code [CodeNATSNoQuorum] or [CodeNATSStorageFull], or for a standalone server
	// [CodeNATSWritesHang]. Servers that have reached their storage limit look like servers without
	// a quorum for the first seconds.
	Problem Problem

	err error
}

func (e *OutageError) Error() string { return e.Problem.Text + ": " + e.Problem.Fix }
func (e *OutageError) Unwrap() error { return e.err }

// explainOutage returns an OutageError if err says that JetStream has no leader or
// is silent, and otherwise err.
func (r *reader) explainOutage(ctx context.Context, err error) error {
	var cause stallCause
	switch {
	case errors.Is(err, kv.ErrNoLeader):
		cause = noLeaderCauses[r.bucket.WhyNoLeader(kv.WithReadTimeout(ctx, 0))] // retries would delay the report
	case !errors.Is(err, kv.ErrSilent):
		return err
	case r.control.NC.ConnectedClusterName() == "":
		cause = stallCause{CodeNATSWritesHang, "JetStream does not reply, as when its disk is full or faulty", stallCauses[kv.Unanswered].fix}
	default:
		// Servers turn JetStream off when their disks are full. The code is the one that the
		// fabric's members report then, so that an alert does not alternate between two.
		cause = stallCause{CodeNATSNoQuorum, "JetStream does not reply, as when most servers are down or their disks are full", quorumFix}
	}
	return &OutageError{Problem{Code: cause.code, Severity: Critical, Text: cause.text, Fix: cause.fix}, err}
}

// readOpenRecord reads the record that every bucket has. Its error shows an outage.
func (r *reader) readOpenRecord(ctx context.Context) (kv.Entry, error) {
	return kv.ReadOrDetectOutage(ctx, r.control.NC, func(ctx context.Context) (kv.Entry, error) {
		return r.bucket.Get(ctx, bucketkey.Open)
	})
}

// isNewOutage reports whether err is an OutageError that says more than the earlier error.
func isNewOutage(err, earlier error) bool {
	switch code := outageCode(err); {
	case code == "":
		return false
	case code != outageCode(earlier):
		return true
	}
	// A silence has several possible causes, so the one that the servers name replaces it. The
	// reverse would make the two alternate if only some requests get a reply.
	return errors.Is(earlier, kv.ErrSilent) && !errors.Is(err, kv.ErrSilent)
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
