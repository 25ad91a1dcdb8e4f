package publish

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// With NoBatch, messages are still queued while Run publishes the offline buffer or retransmits.
func TestNoBatchAppliesToQueuedMessages(t *testing.T) {
	for noBatch, want := range map[bool]int{false: 1, true: 3} {
		pub, _ := newTestPublisher(t)
		pub.cfg.NoBatch = noBatch
		for _, id := range []uint64{1, 2, 3} {
			o := &Outgoing{Kind: wire.KindSend, ID: id, TTL: time.Minute}
			if err := pub.Post(must(t, pub, "b"), o); err != nil {
				t.Fatal(err)
			}
		}
		if got := len(pub.queue.takeAll()); got != want {
			t.Errorf("NoBatch %t: 3 messages are in %d packets, want %d", noBatch, got, want)
		}

		l := mustLink(t, pub, "b")
		post(t, l, 4, 5, 6)
		if got := len(l.unacked); got != want {
			t.Errorf("NoBatch %t: 3 messages on a link are in %d packets, want %d", noBatch, got, want)
		}
	}
}
