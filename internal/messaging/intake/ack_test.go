package intake

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

func TestAcksRepeatOnlyTheNacksSinceTheirLinkWasOpened(t *testing.T) {
	links := New(Config{Messages: 1000, Bytes: 1 << 20})
	var l *Link
	wantNacked := func(when string, want uint64) {
		t.Helper()
		tag, _ := l.NextAck()
		if got := wire.ParseStateID(tag.ID); got != want {
			t.Errorf("%s, the ack counts %d nacked messages, want %d", when, got, want)
		}
	}

	// The sender answers the nacks with its first send on a link, before the receiver counts them.
	links.CountNacks("sender1", "", 3, func() { l = openTestLink(links, 1, time.Now()) })
	wantNacked("after nacks from before the link", 0)

	links.CountNacks("sender1", "", 2, func() { wantNacked("before the nacks are published", 0) })
	wantNacked("after nacks on the open link", 2)
}
