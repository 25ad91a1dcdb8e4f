package intake

import (
	"bytes"
	"runtime"
	"testing"
	"time"
)

// TestPoolSparesWhatIsUsed: memory is used again, but never while something refers to any byte of it.
func TestPoolSparesWhatIsUsed(t *testing.T) {
	const n = 1 << 20
	p := newBufferPool(64 << 20)
	var kept [][]byte
	again := 0
	for end := time.Now().Add(20 * time.Second); len(kept) < 30 && time.Now().Before(end); {
		b, used := p.borrow(n - len(kept)) // not all have the same size, but each fits the memory of any before
		if used {
			again++
		}
		b = append(b, bytes.Repeat([]byte{byte(len(kept))}, cap(b))...)
		if used || !pooling {
			kept = append(kept, b[n/2:][:1]) // a piece of the middle is enough to keep all of it
		}
		runtime.GC()
	}
	if again == 0 && pooling {
		t.Error("no memory was used again")
	}
	for i, piece := range kept {
		if got, want := piece[0], byte(i); got != want {
			t.Fatalf("message %d has %d, want %d: its memory was used again", i, got, want)
		}
	}
}

// TestPoolLimits: a pool keeps no more than its limit, only hands out what fits, and gives back what is not
// needed.
func TestPoolLimits(t *testing.T) {
	const n = 1 << 20
	p := newBufferPool(3*n + 100)
	for _, size := range []int{2 * n, n, n + 1} {
		p.countLent(size)
		p.put(allocUncleared(size))
	}
	if p.freeBytes != 2*n+1 || len(p.free) != 2 {
		t.Fatalf("%d bytes in %d pieces, want the newest two", p.freeBytes, len(p.free))
	}
	for _, size := range []int{n + 2, n / 2} {
		if b, ok := p.takeFree(size); ok {
			t.Errorf("%d bytes were found for %d", cap(b), size)
		}
	}
	p.trim() // all of it came since the last call
	if b, ok := p.takeFree(n); !ok || cap(b) != n+1 {
		t.Errorf("%d bytes were found for %d, want the newest", cap(b), n)
	} else if p.countLent(cap(b)) {
		p.put(b)
	}
	if p.trim(); p.freeBytes != n+1 {
		t.Errorf("%d bytes are left, want those that were needed", p.freeBytes)
	}
	if p.trim(); p.freeBytes != 0 || len(p.free) != 0 {
		t.Errorf("%d bytes are left, want none", p.freeBytes)
	}
	if p.lentBytes != 0 || p.countLent(maxLentBytes+1) {
		t.Errorf("%d bytes are lent, want none, and never more than %d", p.lentBytes, maxLentBytes)
	}
}
