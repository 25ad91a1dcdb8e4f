package kv

import (
	"errors"
	"fmt"
	"strings"

	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
)

// missingServerAdvice begins the advice for a stream that JetStream cannot place.
const missingServerAdvice = "if a server is down, start or replace it"

// mayLackServer reports whether err refuses a stream for a reason that a missing server causes.
//
// JetStream places a replica on a server that is down only if its meta leader has heard from that
// server since its own start, which it has not after a restore. It calls that a "miscellaneous
// issue", as it does the limit max_ha_assets. If the server was removed, it gives no reason.
func mayLackServer(err error) bool {
	e := apiErrorOf(err)
	if e == nil || e.ErrCode != jsapi.NoPeers || e.saysNoStorage() {
		return false
	}
	unknownServer := strings.Contains(e.Description, "miscellaneous issue")
	noReason := strings.HasSuffix(e.Description, "for placement")
	return unknownServer || noReason || e.saysOffline()
}

// A missingServerError is a [RefusedError] that has its own advice. It does not wrap
// that type, for which the command would advise raising a limit.
type missingServerError struct {
	refusal *RefusedError
	advice  string
}

func (e *missingServerError) Error() string { return e.refusal.Error() + "; " + e.advice }
func (e *missingServerError) Unwrap() error { return e.refusal.err }

// oneReplicaAdvice is the advice for a new bucket.
const oneReplicaAdvice = missingServerAdvice + "; if the cluster has fewer servers, set Config.Replicas or --replicas 1"

// AdvisesOneReplica reports whether err says that a new bucket may need fewer replicas.
func AdvisesOneReplica(err error) bool {
	missing, ok := errors.AsType[*missingServerError](err)
	return ok && missing.advice == oneReplicaAdvice
}

// explainMissingServer adds advice to an error from creating the staging stream, if a missing
// server can be its cause. replicas is the bucket's number of replicas.
func (b *Bucket) explainMissingServer(err error, replicas int) error {
	if !mayLackServer(err) {
		return err
	}

	// The bucket has just been locked, so a majority of its replicas is running.
	advice := missingServerAdvice
	if majority := replicas/2 + 1; majority < replicas {
		advice += ", or use fewer replicas until it is back: " + b.adviceTarget().Command("fabric edit --replicas %d", majority)
	}

	if refusal, ok := errors.AsType[*RefusedError](err); ok {
		return &missingServerError{refusal: refusal, advice: advice}
	}
	return fmt.Errorf("%w; %s", err, advice)
}
