package kv

import (
	"errors"
	"testing"

	"github.com/nats-io/nats.go"
)

// What JetStream refuses at the moment is tried again.
func TestTooManyRequests(t *testing.T) {
	err := decode([]byte(`{"error":{"code":429,"err_code":10167,"description":"too many requests"},"stream":"KV_x","seq":0}`), new(struct{}))
	if !errors.Is(err, ErrBusy) || isPermanent(err) {
		t.Errorf("%v: want one that wraps ErrBusy and is not final", err)
	}
}

// Without a connection, people read that the server is unavailable, and nothing of a buffer.
func TestUnknownWithoutAConnection(t *testing.T) {
	if err := unknownOutcome(nats.ErrReconnectBufExceeded); err.Error() != "the server is unavailable" || !errors.Is(err, ErrUnknown) || !errors.Is(err, nats.ErrReconnectBufExceeded) {
		t.Errorf("the error is %q", err)
	}
}
