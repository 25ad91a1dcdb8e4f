package publish

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/wire"
)

// shown writes down what waits: for each parcel the receiver, and how many messages it has.
func shown(b *Publisher) string {
	var all []string
	for _, p := range b.queue.parcels {
		all = append(all, fmt.Sprint(p.d.PID, p.n))
	}
	return strings.Join(all, " ")
}

// TestQueue: messages that wait share a frame where that changes no receiver's order.
func TestQueue(t *testing.T) {
	for _, tt := range []struct{ name, to, want string }{
		{"to one", "b b b", "b3"},
		{"to two", "b c b c", "b2 c2"},
		{"a broadcast between", "b c * b", "b1 c1 *1 b1"},
		{"broadcasts in a row", "b * *", "b1 *2"},
		{"a send between broadcasts", "* b *", "*1 b1 *1"},
	} {
		b, _ := newTestPublisher(t)
		for i, pid := range strings.Fields(tt.to) {
			d := must(t, b, pid)
			if err := b.Post(d, &Outgoing{Kind: d.Plain, ID: uint64(i) + 1, Data: []byte("x")}); err != nil {
				t.Fatal(err)
			}
		}
		if got := shown(b); got != tt.want {
			t.Errorf("%s: %s waits, want %s", tt.name, got, tt.want)
		}
	}
}

// TestSoon: a message follows another soon if both come within queueWithin.
func TestSoon(t *testing.T) {
	q := backlog{last: -time.Hour}
	for i, after := range []time.Duration{0, queueWithin, queueWithin + 1, 1} { // since the message before
		if got, want := q.soon(q.last+after), after <= queueWithin; got != want {
			t.Errorf("message %d, %v after the one before: soon %v, want %v", i+1, after, got, want)
		}
	}
}

// TestQueueSorts: a frame has messages of one sort, without headers, and at most maxFrame bytes.
func TestQueueSorts(t *testing.T) {
	b, _ := newTestPublisher(t)
	d := must(t, b, "b")
	secret := strings.Repeat("s", wire.SecretLen)
	for i, o := range []Outgoing{
		{Kind: wire.KindSend},
		{Kind: wire.KindRequest, Secret: secret}, {Kind: wire.KindAccept, Secret: secret},
		{Kind: wire.KindSend}, {Kind: wire.KindSend, Header: nats.Header{"K": {"v"}}},
		{Kind: wire.KindSend, Data: make([]byte, maxFrame/2)}, {Kind: wire.KindSend, Data: make([]byte, maxFrame/2)},
		{Kind: wire.KindSend, TTL: time.Hour},
	} {
		o.ID = uint64(i) + 1
		if err := b.Post(d, &o); err != nil {
			t.Fatal(err)
		}
	}
	if got := shown(b); got != "b1 b2 b1 b1 b1 b1 b1" {
		t.Errorf("%s waits", got)
	}
	if b.Queued() != 8 {
		t.Errorf("%d messages wait, want 8", b.Queued())
	}
	batch := b.queue.next()
	for _, p := range batch {
		p.shut()
	}
	if d.open != nil || b.queue.bytes != 0 || len(batch) != 7 {
		t.Errorf("%d parcels are taken, %d bytes are left", len(batch), b.queue.bytes)
	}
}

// TestShelf: what waits for the connection is bounded by number and size, headers included, and by time. Questions
// do not wait.
func TestShelf(t *testing.T) {
	b, _ := newTestPublisher(t)
	d := must(t, b, "b")
	put := func(o Outgoing, at time.Time) bool { return b.shelf.put(newParcel(d, &o), at) }
	wide := nats.Header{"K": {strings.Repeat("v", 400)}}
	for i, tt := range []struct {
		o    Outgoing
		kept bool
	}{
		{Outgoing{Kind: wire.KindSend, ID: 1}, false}, // it may not wait
		{Outgoing{Kind: wire.KindRequest, ID: 2, Secret: strings.Repeat("s", wire.SecretLen), TTL: time.Hour}, false},
		{Outgoing{Kind: wire.KindSend, ID: 3, Header: wide, TTL: time.Minute}, true},
		{Outgoing{Kind: wire.KindSend, ID: 4, Header: wide, TTL: time.Hour}, true},
		{Outgoing{Kind: wire.KindSend, ID: 5, Header: wide, TTL: time.Hour}, false}, // too many bytes
		{Outgoing{Kind: wire.KindSend, ID: 6, TTL: time.Hour}, true},
		{Outgoing{Kind: wire.KindSend, ID: 7, TTL: time.Hour}, false}, // too many messages
	} {
		if kept := put(tt.o, now); kept != tt.kept {
			t.Errorf("message %d: kept %v", i+1, kept)
		}
	}
	if late := b.shelf.late(now.Add(time.Minute)); len(late) != 1 || late[0].o.ID != 3 || b.shelf.n != 2 {
		t.Errorf("%d were late, %d are left", len(late), b.shelf.n)
	}
	if all := b.shelf.removeAll(); len(all) != 2 || b.shelf.n != 0 || b.shelf.bytes != 0 || !b.shelf.empty() {
		t.Errorf("%d are taken, %d and %d bytes are left", len(all), b.shelf.n, b.shelf.bytes)
	}
}

// TestUnflushed: a connection that broke between a message and the marker behind it may have lost the message.
func TestUnflushed(t *testing.T) {
	var s unflushed
	if s.marked(1, 0); s.open() || s.answered(1) {
		t.Error("something may be lost though nothing was sent")
	}
	s.sent(0)
	s.marked(2, 0)
	s.sent(0)
	s.marked(3, 1)
	if !s.open() || s.answered(2) {
		t.Error("a message is lost that was sent on the marker's connection")
	}
	if !s.answered(3) || s.open() {
		t.Error("a message is not lost that was sent on the connection before")
	}
	s.sent(1)
	for id := range uint64(maxMarks + 2) {
		s.marked(10+id, 2)
	}
	if len(s.marks) != maxMarks || !s.answered(12) {
		t.Errorf("%d marks are kept, and the oldest took what was before it along", len(s.marks))
	}
}
