package fabric_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// listedByFlush is how many undeliverable messages the error of one Flush wraps.
const listedByFlush = 1024

// sendToNobody sends count messages to a PID that no process has.
func sendToNobody(t *testing.T, n *fabric.Node, count int) {
	t.Helper()
	for range count {
		mustSend(t, t.Context(), n, "nobody", nil)
	}
}

// countUndeliverable returns how many values of Undeliverable err wraps.
func countUndeliverable(err error) (count int) {
	switch err := err.(type) {
	case fabric.Undeliverable:
		return 1
	case interface{ Unwrap() error }:
		return countUndeliverable(err.Unwrap())
	case interface{ Unwrap() []error }:
		for _, wrapped := range err.Unwrap() {
			count += countUndeliverable(wrapped)
		}
	}
	return count
}

func TestDrainSummarizesUndeliverableMessages(t *testing.T) {
	natstest.Medium(t)
	for _, test := range []struct {
		name        string
		sent        int
		wantLines   int
		wantWrapped int
	}{
		{name: "all fit in the text", sent: 3, wantLines: 3, wantWrapped: 3},
		{name: "the text leaves some out", sent: 25, wantLines: 4, wantWrapped: 25},
		{name: "more than Flush lists", sent: 2000, wantLines: 4, wantWrapped: listedByFlush},
	} {
		natstest.RunBubble(t, test.name, func(t *testing.T, s *natstest.Server) {
			a := join(t, s, "a")
			sendToNobody(t, a, test.sent)

			err := a.Drain(within(t, time.Minute))

			lost, ok := errors.AsType[*fabric.DrainError](err)
			if !ok {
				t.Fatalf("Drain = %v, want a DrainError", err)
			}
			if lost.Undeliverable != test.sent {
				t.Errorf("Undeliverable = %d, want %d", lost.Undeliverable, test.sent)
			}
			if got := strings.Count(err.Error(), "\n") + 1; got != test.wantLines {
				t.Errorf("the error has %d lines, want %d: %.500v", got, test.wantLines, err)
			}
			if got := countUndeliverable(err); got != test.wantWrapped {
				t.Errorf("the error wraps %d messages, want %d", got, test.wantWrapped)
			}
		})
	}
}

// The messages of an old outage must not hide a later reason.
func TestDrainNamesEachReasonForUndeliverableMessages(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		sendToNobody(t, a, 25)
		mustSendMsg(t, t.Context(), a, &fabric.Message{To: fabric.External, Topic: "orders.lookup"})

		err := a.Drain(within(t, time.Minute))

		for _, reason := range []error{fabric.ErrNoPeer, fabric.ErrNoReceiver} {
			if !errors.Is(err, reason) {
				t.Fatalf("Drain = %v, want it to wrap %q", err, reason)
			}
			if !strings.Contains(err.Error(), reason.Error()) {
				t.Errorf("Drain = %v, want its text to contain %q", err, reason)
			}
		}
	})
}

func TestFlushListsEachUndeliverableMessage(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const sent = 25
		a := join(t, s, "a")
		sendToNobody(t, a, sent)

		err := a.Flush(t.Context())

		if got := strings.Count(fmt.Sprint(err), "to nobody"); got != sent {
			t.Errorf("the error names %d messages, want %d: %v", got, sent, err)
		}
	})
}
