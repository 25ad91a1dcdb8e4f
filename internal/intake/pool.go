package intake

import (
	"runtime"
	"slices"
	"strings"
	"sync"
	"unsafe"
)

// A bufferPool keeps the memory of large messages that nobody uses any more, for the next ones. New memory costs more
// than copying the message: the system has to provide it, and the garbage collector runs more often.
//
// Programs give nothing back. When the garbage collector finds that nothing refers to the data of a message, a
// finalizer puts the memory into the pool. So data that a program still has is never overwritten.
type bufferPool struct {
	limit int // of the bytes in spare

	mu           sync.Mutex // guards the fields below
	free         [][]byte   // the oldest first
	freeBytes    int        // the bytes in spare
	lentBytes    int        // the bytes in use that have a finalizer
	minFreeBytes int        // the fewest bytes in spare since trim was last called
}

const (
	// minPooledSize is the size from which on memory is pooled. Below it, a finalizer costs more than it saves.
	minPooledSize = 512 << 10
	// maxPooledBytes bounds the bytes in a pool.
	maxPooledBytes = 32 << 20
	// maxLentBytes bounds the bytes that have a finalizer. A program that keeps more has so much memory that the
	// garbage collector seldom runs. maxLent also limits how much memory is lost if a finalizer of the
	// program blocks all other finalizers.
	maxLentBytes = 4 * maxPooledBytes
)

func newBufferPool(limit int64) *bufferPool {
	return &bufferPool{limit: int(min(limit, maxPooledBytes))}
}

// borrow returns an empty slice with room for n bytes, which are not cleared. used says that the memory was used
// before, so that the system need not provide it.
func (p *bufferPool) borrow(n int) (b []byte, used bool) {
	if !pooling || n < minPooledSize || n > p.limit {
		return allocUncleared(n), false
	}
	b, used = p.takeFree(n)
	if !used {
		b = allocUncleared(n)
	}
	size := cap(b)
	if !p.countLent(size) {
		return b[:0:n], used
	}
	runtime.SetFinalizer(unsafe.SliceData(b), func(first *byte) { p.put(unsafe.Slice(first, size)[:0]) })
	return b[:0:n], used // b ends at n, because the memory after n may have data of another message
}

// takeFree removes the newest spare memory that fits n bytes, and returns it. At most a fifth of it is left over.
func (p *bufferPool) takeFree(n int) (b []byte, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, b := range slices.Backward(p.free) {
		if n <= cap(b) && cap(b)-n <= cap(b)/5 {
			p.remove(i)
			return b, true
		}
	}
	return nil, false
}

// countLent counts size bytes as lent, or returns false if there are too many.
func (p *bufferPool) countLent(size int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.lentBytes+size > maxLentBytes {
		return false
	}
	p.lentBytes += size
	return true
}

// put takes back memory that was lent.
func (p *bufferPool) put(b []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lentBytes -= cap(b)
	for p.freeBytes+cap(b) > p.limit { // the oldest may be of a size that does not come any more
		p.remove(0)
	}
	p.free = append(p.free, b)
	p.freeBytes += cap(b)
}

// remove removes a piece from spare. The caller holds q.mu.
func (p *bufferPool) remove(i int) {
	p.freeBytes -= cap(p.free[i])
	p.minFreeBytes = min(p.minFreeBytes, p.freeBytes)
	p.free = slices.Delete(p.free, i, i+1)
}

// trim gives back what was not needed since the last call.
func (p *bufferPool) trim() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for idle := p.minFreeBytes; len(p.free) > 0 && cap(p.free[0]) <= idle; {
		idle -= cap(p.free[0])
		p.remove(0)
	}
	p.minFreeBytes = p.freeBytes
}

// allocUncleared is make([]byte, 0, n) without the zeros. Writing the zeros would take as long as filling the
// memory with data.
func allocUncleared(n int) []byte {
	var b strings.Builder // no other code refers to its memory
	b.Grow(n)
	b.WriteByte(0)
	return unsafe.Slice(unsafe.StringData(b.String()), n)[:0]
}
