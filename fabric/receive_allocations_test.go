package fabric

import (
	"context"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Receive and Messages keep a message on the caller's stack only while the compiler inlines them,
// and both are close to its limit. Otherwise several messages share an allocation, so this counts
// for a whole burst: an average for one message would be rounded down to 0.
func TestReceiveAndMessagesAllocateNothing(t *testing.T) {
	if natstest.Race {
		t.Skip("with the race detector, atomic operations are calls, which makes Receive too long to inline")
	}
	const (
		burst = 20 * maxBatch
		// A loop allocates a little when it starts.
		maxAllocations = 20
	)

	for name, receive := range map[string]func(context.Context, *Node, func()){
		"Receive":              receiveBurst,
		"a loop over Messages": loopOverBurst,
	} {
		t.Run(name, func(t *testing.T) {
			n := &Node{transport: newTestTransport()}
			var b batch
			left := 0
			putNext := func() {
				left--
				b.add().ID = uint64(left + 1)
				n.transport.inbound.inbox.put(&b)
			}

			got := testing.AllocsPerRun(10, func() {
				left = burst
				receive(t.Context(), n, putNext)
			})
			if got > maxAllocations {
				t.Errorf("%v allocations for %d messages, want at most %d", got, burst, maxAllocations)
			}
		})
	}
}

// receiveBurst receives up to the message with the ID 1. putNext puts one message into the inbox.
func receiveBurst(ctx context.Context, n *Node, putNext func()) {
	for {
		putNext()
		if m, err := n.Receive(ctx); err != nil || m.ID == 1 {
			return
		}
	}
}

// loopOverBurst is receiveBurst with Messages.
func loopOverBurst(ctx context.Context, n *Node, putNext func()) {
	putNext()
	for m, err := range n.Messages(ctx) {
		if err != nil || m.ID == 1 {
			return
		}
		putNext()
	}
}
