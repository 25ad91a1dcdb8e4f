package status

import (
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// CodeTokenGap means that the bucket was restored or recreated, and is too far behind the fencing
// tokens that members have seen. Those members get no lease, and others get lower tokens, until an
// admin raises them.
const CodeTokenGap Code = "token_gap"

// checkTokenGap reports a bucket that is behind seen, the highest revision that a process has found
// out of reach. bucket is nil if the fabric does not exist. Call it before findProblems.
func (f *Fabric) checkTokenGap(bucket *jetstream.StreamInfo, seen uint64) {
	if bucket == nil || seen <= bucket.State.LastSeq {
		return
	}
	command := kv.RaiseCommand(advice.For(f.Cluster, f.Env), kv.SufficientToken(seen, bucket.TimeStamp))
	p := Problem{Severity: Critical, Fix: "raise them as an admin, which keeps all data but ends all terms, shares and locks: " + command}
	f.addProblem(CodeTokenGap, p, f.command("doctor"), "the bucket was restored or recreated, and its fencing tokens are below those that members have seen")
}

func (f *Fabric) hasTokenGap() bool {
	return slices.ContainsFunc(f.Problems, func(p Problem) bool { return p.Code == CodeTokenGap })
}
