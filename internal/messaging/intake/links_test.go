package intake

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A probe names the first unacknowledged message. If that is not message 1, the link began with another
// process under this PID, which may have handled what the sender would send again.
func TestProbeOpensALinkOnlyAtItsFirstMessage(t *testing.T) {
	for first, want := range map[uint64]bool{1: true, 2: false} {
		links := New(Config{Bytes: 1 << 20, MaxPayload: 1 << 20})
		probe := wire.Tag{Kind: wire.KindProbe, ID: first, Secret: "link"}
		links.Probe("a", probe, 1, time.Now())

		if opened := links.Find("a", probe) != nil; opened != want {
			t.Errorf("a probe from message %d on has opened a link: %t, want %t", first, opened, want)
		}
	}
}

// Probe releases the lock between opening a link and handling the probe, so Expire can run there.
func TestNewLinkDoesNotExpire(t *testing.T) {
	links := New(Config{Bytes: 1 << 20, MaxPayload: 1 << 20})
	now := time.Now()
	links.openLink("a", wire.Tag{Kind: wire.KindProbe, ID: 1, Secret: "link"}, 1, now)

	const connected = true
	links.Expire(now, connected, nil)
	if got := links.Len(); got != 1 {
		t.Errorf("%d links are open, want 1", got)
	}
}
