package fabric

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestMessageAllocations holds what a small message costs from Send to Receive: in a burst,
// where many share a publish, and by itself. The server is in this process, so what it
// allocates counts, too.
func TestMessageAllocations(t *testing.T) {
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
