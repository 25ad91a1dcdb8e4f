package mail

import (
	"errors"
	"testing"
)

// A message that a busy server refuses is sent again.
func TestTooManyRequests(t *testing.T) {
	err := readAck("s", []byte(`{"error":{"code":429,"err_code":10167,"description":"too many requests"},"stream":"s","seq":0}`))
	if !errors.Is(err, ErrBusy) || isPermanent(err) {
		t.Errorf("%v: want one that wraps ErrBusy and is not final", err)
	}
}
