package fabric

import (
	"context"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// FuzzQueue: whatever is pushed and popped, messages come out in their order, and those that were
// given away stay as they are.
func FuzzQueue(f *testing.F) {
	f.Add([]byte{0, 0, 0, 0, 2, 1, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0})
	f.Add([]byte("\x00\x01\x00\x02\x00\x01\x00\x02\x00\x02\x00\x01"))
	f.Add([]byte{0, 3, 1, 3, 1, 2, 2, 2, 2, 2, 2, 2, 0, 3, 3, 0, 1, 1, 7, 2})
	f.Add([]byte{0, 3, 0, 0, 2, 2, 2, 0, 0, 0, 0, 0, 0, 1, 1, 1, 1, 1, 1})
	f.Fuzz(func(t *testing.T, ops []byte) {
		var q msgRing
		var next, oldest uint64
		given := make(map[uint64]*Message)
		for _, op := range ops {
			switch {
			case op%4 == 0 || q.n == 0:
				next++
				q.push(&Message{ID: next, Data: make([]byte, int(op)*8)}) // more than maxInPlaceSize, at times
				continue
			case op%8 == 3:
				s := q.takeFreeSlab()
				if s == nil {
					s = new(slab)
				}
				for i := range s {
					next++
					s[i].ID = next
				}
				q.pushSlab(s)
				continue
			case op%4 == 1:
				var m Message
				if q.pop(&m); m.ID != oldest+1 {
					t.Fatalf("popped %d, want %d", m.ID, oldest+1)
				}
			case op%4 == 2:
				m := q.popInPlace()
				if given[m.ID] = m; m.ID != oldest+1 {
					t.Fatalf("given %d, want %d", m.ID, oldest+1)
				}
			default:
				if i := int(op) % q.n; q.at(i).ID != oldest+1+uint64(i) {
					t.Fatalf("message %d is %d, want %d", i, q.at(i).ID, oldest+1+uint64(i))
				}
				continue
			}
			oldest++
		}
		if uint64(q.n) != next-oldest {
			t.Errorf("%d are left, want %d", q.n, next-oldest)
		}
		for id, m := range given {
			if m.ID != id {
				t.Errorf("message %d was given away, and is %d now", id, m.ID)
			}
		}
		for _, s := range q.freeSlabs {
			for i := range s {
				if s[i].ID != 0 || s[i].Data != nil {
					t.Fatalf("what is to be used again has message %d", s[i].ID)
				}
			}
		}
	})
}

// TestReceiveAllocatesNothing: of a message that is not kept.
func TestReceiveAllocatesNothing(t *testing.T) {
	n := &Node{transport: newTestTransport()}
	q := n.transport.inbound.inbox
	var b batch
	data := []byte("x")
	size := 0
	allocs := testing.AllocsPerRun(1000, func() {
		m := b.add()
		m.From, m.To, m.ID, m.Data = "a", "b", 1, data
		q.put(&b)
		got, err := n.Receive(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		size += len(got.Data)
	})
	if allocs != 0 || size == 0 {
		t.Errorf("%v allocations for each", allocs)
	}
}

// TestReceiveInto: one Message serves for all, without an allocation, and keeps nothing of the message before.
func TestReceiveInto(t *testing.T) {
	n := &Node{transport: newTestTransport()}
	receive := n.ReceiveInto // is not inlined
	var b batch
	m, id := &Message{Type: "old"}, uint64(0)
	allocs := testing.AllocsPerRun(1000, func() {
		id++
		b.add().ID = id
		n.transport.inbound.inbox.put(&b)
		if err := receive(t.Context(), m); err != nil || m.ID != id || m.Type != "" {
			t.Fatalf("ReceiveInto = %v, message %d of type %q, want %d without a type", err, m.ID, m.Type, id)
		}
	})
	if allocs != 0 {
		t.Errorf("%v allocations for each", allocs)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := receive(ctx, m); err == nil || m.ID != 0 {
		t.Errorf("ReceiveInto after the end of ctx = %v, message %d, want an error and no message", err, m.ID)
	}
}

// If the compiler cannot put messages on the stack, several share an allocation.
func TestReceiveSharesAllocations(t *testing.T) {
	n := &Node{transport: newTestTransport()}
	q := n.transport.inbound.inbox
	receive := n.Receive // is not inlined
	const burst = 10 * maxBatch
	allocs := testing.AllocsPerRun(10, func() {
		for range burst / maxBatch {
			var b batch
			for i := range maxBatch {
				b.add().ID = uint64(i + 1)
			}
			q.put(&b)
		}
		for i := range burst {
			if m, err := receive(t.Context()); err != nil || m.ID != uint64(i%maxBatch+1) {
				t.Fatal("message ", i, ": ", err)
			}
		}
	}) / burst
	if allocs > 0.5 {
		t.Errorf("%v allocations for each", allocs)
	}
}

// TestMessageAllocations holds what a small message costs from Send to Receive: in a burst,
// where many share a publish, and by itself. The server is in this process, so what it
// allocates counts, too.
func TestMessageAllocations(t *testing.T) {
	natstest.Medium(t)
	if natstest.Race {
		t.Skip("the race detector allocates, too: run without -race")
	}
	a, b := pair(t, startServer(t))
	ctx, data := deadline(t), []byte("hello")
	for _, c := range []struct {
		mode          Mode
		rounds, burst int
		most          float64
	}{{Fast, 1, 2000, 0.5}, {Reliable, 1, 2000, 0.5}, {Fast, 100, 1, 7.9}, {Reliable, 100, 1, 23.9}} {
		allocs := testing.AllocsPerRun(10, func() {
			for range c.rounds {
				for range c.burst {
					mustSendMsg(t, ctx, a, &Message{To: "b", Mode: c.mode, Data: data})
				}
				for range c.burst {
					// m is not printed: it would have to be allocated, as it is for who keeps it.
					if m, err := b.Receive(ctx); err != nil || len(m.Data) != len(data) {
						t.Fatal("the message did not arrive: ", err)
					}
				}
			}
		}) / float64(c.rounds*c.burst)
		if allocs > c.most {
			t.Errorf("a message of mode %v, %d at a time, makes %.2f allocations, want at most %v", c.mode, c.burst, allocs, c.most)
		}
	}
}

// TestRequestAllocations holds what a request costs, from Request until it returns the answer. The server is
// in this process, so what it allocates counts, too.
func TestRequestAllocations(t *testing.T) {
	if natstest.Race {
		t.Skip("the race detector allocates, too: run without -race")
	}
	a, b := pair(t, startServer(t))
	go func() { _ = b.Handle(t.Context(), 1, echo) }()
	ctx, data := t.Context(), []byte("hello") // without a deadline
	const rounds = 100
	allocs := testing.AllocsPerRun(10, func() {
		for range rounds {
			if _, err := a.Request(ctx, "b", data); err != nil {
				t.Fatal(err)
			}
		}
	}) / rounds
	if most := 19.9; allocs > most {
		t.Errorf("a request makes %.2f allocations, want at most %v", allocs, most)
	}
}

// With 32 bits, the last slab of a full batch is only partly used.
func TestBatchHasRoomUntilFull(t *testing.T) {
	var b batch
	for !b.full() {
		b.add()
	}
	if got := len(b.takeAll()); got != maxBatch {
		t.Errorf("a full batch has %d messages, want %d", got, maxBatch)
	}
}
