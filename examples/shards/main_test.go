package main

import (
	"testing"
)

// A shard comes and goes while the callbacks are busy. Then it is revoked, and was never assigned.
func TestRevokedBeforeItWasAssigned(t *testing.T) {
	w := worker{stops: map[int]func(){}}
	w.revoke(t.Context(), []int{3})
}
