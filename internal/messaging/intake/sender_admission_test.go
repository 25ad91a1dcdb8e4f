package intake

import (
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// openTestLink opens the link of a sender.
func openTestLink(links *Links, sender int, now time.Time) *Link {
	from := fmt.Sprint("sender", sender)
	probe := wire.Tag{Kind: wire.KindProbe, ID: 1, Secret: from, Seq: 1}
	links.Probe(from, probe, 0, now)
	return links.Find(from, probe)
}

// offerFirstItem reports whether l accepts an item.
func offerFirstItem(l *Link, it *wire.Item, now time.Time) (accepted bool) {
	frame := &nats.Msg{Data: wire.AppendItem(nil, it)}
	for a := l.Read(wire.Tag{Kind: wire.KindLink, ID: 1}, frame, now); a.Next(); {
		accepted = a.Result == Message || a.Result == Reply
	}
	return accepted
}

func TestNewLinkWaitsWhileTheWindowsHoldAnInbox(t *testing.T) {
	send := &wire.Item{Kind: wire.KindSend, ID: 1, Data: make([]byte, 200<<10)}
	reply := &wire.Item{Kind: wire.KindReply, ID: 1, Secret: "0123456789"}
	tests := []struct {
		name    string
		senders int
		expire  bool // their links are closed
		taken   int  // messages that the program takes after a first refusal
		item    *wire.Item
		want    bool
	}{
		{name: "few senders", senders: alwaysAdmitted - 1, item: send, want: true},
		{name: "many senders", senders: 20, item: send},
		{name: "many senders whose links have expired", senders: 20, expire: true, item: send},
		{name: "less than a first window is freed", senders: 20, taken: 2, item: send},
		{name: "a first window is freed", senders: 20, taken: 3, item: send, want: true},
		{name: "the backlog of expired links is taken", senders: 20, expire: true, taken: 20, item: send, want: true},
		{name: "a reply", senders: 20, item: reply, want: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			// All earlier senders are admitted while the inbox is empty, and then overfill it.
			links := New(Config{Messages: 1000, Bytes: 1 << 20, Backpressure: true})
			now := time.Now()
			var earlier []*Link
			for i := range test.senders {
				earlier = append(earlier, openTestLink(links, i, now))
			}
			for i, l := range earlier {
				if !offerFirstItem(l, send, now) {
					t.Fatalf("the message of sender %d was refused", i)
				}
			}

			if test.expire {
				const connected = true
				now = now.Add(2 * wire.LinkIdleTimeout)
				links.Expire(now, connected, nil)
			}
			if test.taken > 0 {
				openTestLink(links, 100, now)
			}
			for _, l := range earlier[:test.taken] {
				l.Consumed(send.Size())
			}

			if got := offerFirstItem(openTestLink(links, 101, now), test.item, now); got != test.want {
				t.Errorf("a new link accepts its item: %t, want %t", got, test.want)
			}
		})
	}
}
