//go:build unix

package tests

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

func TestTopicsBesideThePreviousRelease(t *testing.T) {
	natstest.Gate(t)
	previousRelease.testBinary(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	old := joinControlledMember(t, previousRelease, controlledMemberConfig{PID: "old", URL: url, Lease: nodetest.UnexpiringLease})
	node := nodetest.Join(t, url, "new", nodetest.WithLease(nodetest.UnexpiringLease))
	old.do(memberCommand{Do: "topic", Name: "prices"})
	natstest.Must(node.JoinTopic(t.Context(), "prices"))(t)

	// Both publish for long enough that several reports are due.
	const count = 30
	for range count {
		old.do(memberCommand{Do: "send", Name: "prices", Text: "old"})
		natstest.Check(t, node.Publish(t.Context(), "prices", []byte("new")))
		time.Sleep(100 * time.Millisecond)
	}

	natstest.Eventually(t, "the messages of each", func() bool {
		return node.Stats().Received >= count && len(old.reportsOfKind("message")) >= count
	})
	if got := len(old.reportsOfKind("message")); got != count {
		t.Errorf("%s got %d messages, want %d", old, got, count)
	}
	if got := node.Stats(); got.Received != count || got.Missed+got.Invalid > 0 {
		t.Errorf("the new member has %+v, want %d received, and none missed or invalid", got, count)
	}
}
