package intake

import (
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

const admissionTestSize = 200 << 10

// offerOnNewLink opens a link for a sender, and reports whether it accepts an item.
func offerOnNewLink(links *Links, sender int, it *wire.Item, now time.Time) (l *Link, accepted bool) {
	from := fmt.Sprint("sender", sender)
	tag := wire.Tag{Kind: wire.KindProbe, ID: 1, Secret: from, Seq: 1}
	links.Probe(from, tag, 0, now)
	l = links.Find(from, tag)

	tag.Kind = wire.KindLink
	for a := l.Read(tag, &nats.Msg{Data: wire.AppendItem(nil, it)}, now); a.Next(); {
		accepted = a.Result == Message || a.Result == Reply
	}
	return l, accepted
}

func TestNewLinkWaitsWhileTheWindowsHoldAnInbox(t *testing.T) {
	send := &wire.Item{Kind: wire.KindSend, ID: 1, Data: make([]byte, admissionTestSize)}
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
			// The message of the last sender exceeds the inbox.
			size := int64(test.senders-1)*admissionTestSize + 1
			links := New(Config{Messages: 1000, Bytes: size, Backpressure: true})
			now := time.Now()
			var earlier []*Link
			for i := range test.senders {
				l, accepted := offerOnNewLink(links, i, send, now)
				if !accepted {
					t.Fatalf("the message of sender %d was refused", i)
				}
				earlier = append(earlier, l)
			}
			if test.expire {
				const connected = true
				now = now.Add(2 * wire.LinkIdleTimeout)
				links.Expire(now, connected, nil)
			}
			if test.taken > 0 {
				offerOnNewLink(links, 100, send, now)
			}
			for _, l := range earlier[:test.taken] {
				l.Consumed(send.Size())
			}

			if _, got := offerOnNewLink(links, 101, test.item, now); got != test.want {
				t.Errorf("a new link accepts its item: %t, want %t", got, test.want)
			}
		})
	}
}
