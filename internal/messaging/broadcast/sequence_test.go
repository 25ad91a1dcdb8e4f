package broadcast

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A receiver drives a Sequence, and records what it delivers.
type receiver struct {
	Sequence[string]
	accepted  uint64 // the sequence number of the last send
	delivered []string
}

func sendAt(seq uint64) wire.LinkPosition { return wire.LinkPosition{Seq: seq} }

func (r *receiver) deliver() {
	for {
		m, ok := r.Next(func(send wire.LinkPosition) bool { return send.Seq <= r.accepted })
		if !ok {
			return
		}
		r.delivered = append(r.delivered, m)
	}
}

// broadcast is a publish on the wildcard subject, from a sender that keeps all numbers.
func (r *receiver) broadcast(number, afterSend uint64) {
	r.AddBroadcast(Held[string]{Number: number, Send: sendAt(afterSend), SendKnown: true, Size: 1, Message: fmt.Sprint("b", number)}, 1, true)
	r.deliver()
}

func (r *receiver) copyOf(number uint64) {
	r.AddBroadcast(Held[string]{Number: number, Size: 1, Message: fmt.Sprint("b", number)}, 0, true)
	r.deliver()
}

// send is the next send of the link, which is refused if its turn has not come.
func (r *receiver) send(afterBroadcast uint64) {
	r.AddSend(afterBroadcast)
	r.deliver()
	if r.Has(afterBroadcast) {
		r.accepted++
		r.delivered = append(r.delivered, fmt.Sprint("s", r.accepted))
		r.deliver()
	}
}

func (r *receiver) request(afterBroadcast, afterSend uint64) {
	r.AddRequest(Held[string]{Number: afterBroadcast, Send: sendAt(afterSend), Size: 1, Message: "request"})
	r.deliver()
}

func (r *receiver) poll(start, last, send uint64) {
	r.AddPoll(wire.Poll{Start: start, Last: last, Send: sendAt(send)})
	r.deliver()
}

func TestSequenceKeepsTheOrder(t *testing.T) {
	tests := []struct {
		name      string
		arrive    func(r *receiver)
		want      []string
		wantLacks uint64
	}{
		{"nothing is lost", func(r *receiver) { r.broadcast(1, 0); r.send(1); r.broadcast(2, 1); r.request(2, 1) }, []string{"b1", "s1", "b2", "request"}, 0},
		{"a duplicate", func(r *receiver) { r.broadcast(1, 0); r.broadcast(1, 0); r.copyOf(1) }, []string{"b1"}, 0},
		{"a gap", func(r *receiver) { r.broadcast(1, 0); r.broadcast(4, 0) }, []string{"b1"}, 2},
		{"a lost last broadcast", func(r *receiver) { r.broadcast(1, 0); r.poll(1, 2, 0) }, []string{"b1"}, 1},
		{"a copy waits for its poll", func(r *receiver) { r.broadcast(1, 0); r.broadcast(3, 0); r.copyOf(2) }, []string{"b1"}, 0},
		{"a repaired gap", func(r *receiver) { r.broadcast(1, 0); r.broadcast(3, 0); r.copyOf(2); r.poll(2, 3, 0) }, []string{"b1", "b2", "b3"}, 0},
		{"a copy comes twice", func(r *receiver) { r.broadcast(1, 0); r.broadcast(3, 0); r.copyOf(2); r.copyOf(2); r.poll(2, 3, 0) }, []string{"b1", "b2", "b3"}, 0},
		{"two gaps are filled in any order", func(r *receiver) {
			r.broadcast(4, 0)
			r.broadcast(6, 0)
			for _, number := range []uint64{3, 1, 5, 2} {
				r.copyOf(number)
			}
			r.poll(1, 6, 0)
		}, []string{"b1", "b2", "b3", "b4", "b5", "b6"}, 0},
		{"a send waits for a broadcast", func(r *receiver) { r.broadcast(1, 0); r.send(2) }, []string{"b1"}, 1},
		{"a broadcast waits for a send", func(r *receiver) { r.broadcast(1, 1); r.send(0) }, []string{"s1", "b1"}, 0},
		{"a request waits for both", func(r *receiver) { r.request(1, 1); r.broadcast(1, 0); r.send(1) }, []string{"b1", "s1", "request"}, 0},
		{"a request precedes a later broadcast", func(r *receiver) { r.request(0, 1); r.broadcast(1, 1); r.send(0) }, []string{"s1", "request", "b1"}, 0},
		{"sends and copies in turn", func(r *receiver) {
			r.poll(1, 2, 2)
			r.copyOf(1)
			r.copyOf(2)
			r.send(1)
			r.send(2)
		}, []string{"b1", "s1", "b2", "s2"}, 0},
		{"the link has failed", func(r *receiver) { r.broadcast(1, 5); r.poll(1, 1, 0) }, []string{"b1"}, 0},
		{"the link before a request has failed", func(r *receiver) { r.request(0, 5); r.poll(1, 0, 0) }, []string{"request"}, 0},
		{"the link before a request is being repaired", func(r *receiver) { r.request(0, 5); r.poll(1, 0, 5) }, nil, 0},
		{"the sender gives up", func(r *receiver) { r.broadcast(1, 0); r.broadcast(3, 0); r.broadcast(6, 0); r.poll(6, 6, 0) }, []string{"b1", "b3", "b6"}, 0},
		{"a skipped broadcast had named a send", func(r *receiver) { r.broadcast(1, 0); r.broadcast(3, 0); r.poll(3, 3, 1); r.send(1) }, []string{"b1", "s1", "b3"}, 0},
		{"the start is not known", func(r *receiver) { r.broadcast(5, 0) }, nil, 0},
		{"earlier numbers are owed", func(r *receiver) { r.broadcast(5, 0); r.poll(3, 5, 0) }, nil, 2},
		{"no earlier number is owed", func(r *receiver) { r.broadcast(5, 0); r.poll(6, 5, 0) }, []string{"b5"}, 0},
		{"dropped broadcasts are lacking again", func(r *receiver) { r.broadcast(1, 0); r.broadcast(3, 0); r.DropHeld(); r.poll(2, 3, 0) }, []string{"b1"}, 2},
	}
	for _, test := range tests {
		var r receiver
		test.arrive(&r)

		if !slices.Equal(r.delivered, test.want) {
			t.Errorf("%s: delivered %v, want %v", test.name, r.delivered, test.want)
		}
		if got := r.Position().Lacks; got != test.wantLacks {
			t.Errorf("%s: lacks %d, want %d", test.name, got, test.wantLacks)
		}
		if !r.Blocked() && r.Bytes() != 0 {
			t.Errorf("%s: holds %d bytes although nothing is blocked", test.name, r.Bytes())
		}
	}
}

func TestSequenceWithoutMemoryKeepsOnlyTheNextNumber(t *testing.T) {
	var r receiver
	r.broadcast(1, 0)

	for _, number := range []uint64{4, 3, 2} {
		r.AddBroadcast(Held[string]{Number: number, Size: 1}, 0, false)
	}
	if got := r.Bytes(); got != 1 {
		t.Errorf("holds %d publishes, want 1", got)
	}
}

// The repair takes milliseconds. If each copy moved the held broadcasts, it would take a minute.
func TestSequenceRepairsALongGapInLinearTime(t *testing.T) {
	const gap, limit = 100_000, 5 * time.Second
	var s Sequence[struct{}]
	s.AddPoll(wire.Poll{Start: 1, Last: 2 * gap})
	for n := range uint64(gap) {
		s.AddBroadcast(Held[struct{}]{Number: gap + 1 + n}, 1, true)
	}

	began := time.Now()
	for n := range uint64(gap) {
		s.AddBroadcast(Held[struct{}]{Number: 1 + n}, 0, true)
		for ok := true; ok; {
			_, ok = s.Next(func(wire.LinkPosition) bool { return true })
		}
		if time.Since(began) > limit {
			t.Fatalf("%d copies took %v, want all %d in that time", n, limit, gap)
		}
	}

	if !s.Has(2 * gap) {
		t.Errorf("the position is %+v, want all broadcasts delivered", s.Position())
	}
}
