package kv

import (
	"context"
	"errors"
	"slices"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
)

// IsTemporary reports whether a retry of [History.Ensure] can succeed once an outage or a change of
// leader is over. It is false for a lack of permission or storage, which lasts until someone acts.
func IsTemporary(err error) bool {
	e := apiErrorOf(err)
	if e == nil {
		return isUnanswered(err)
	}
	return e.Is(ErrNoLeader) || e.ErrCode == jsapi.NotLeader || e.ErrCode == jsapi.TooManyRequests || mayLackServer(err)
}

// isUnanswered reports whether a request has not reached JetStream, or its reply was lost.
func isUnanswered(err error) bool {
	if errors.Is(err, ErrPermission) {
		return false
	}
	return slices.ContainsFunc([]error{
		context.DeadlineExceeded, nats.ErrTimeout, nats.ErrNoResponders, nats.ErrDisconnected, nats.ErrReconnectBufExceeded,
	}, func(target error) bool { return errors.Is(err, target) })
}
