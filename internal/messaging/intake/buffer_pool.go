package intake

import (
	"runtime"
	"slices"
	"strings"
	"sync"
	"unsafe"
)

// A bufferPool recycles the buffers of large messages. Allocating a new buffer costs more than copying the
// message, because of page faults and more frequent garbage collection.
//
// Programs do not return buffers explicitly. Instead, a finalizer puts a buffer into the pool once the
// garbage collector finds no reference to it. So data that a program still holds is never overwritten.
type bufferPool struct {
	limit int // maximum of freeBytes

	mu           sync.Mutex // guards the fields below
	free         [][]byte   // oldest first
	freeBytes    int        // total capacity of the buffers in free
	lentBytes    int        // total capacity of the buffers that are in use and have a finalizer
	minFreeBytes int        // the lowest freeBytes since the last trim
}

const (
	// minPooledSize is the smallest buffer that is pooled. Below it, a finalizer costs more than it saves.
	minPooledSize = 512 << 10
	// maxPooledBytes limits the free bytes in a pool.
	maxPooledBytes = 32 << 20
	// maxLentBytes limits the bytes that have a finalizer. A program that holds more has such a large heap
	// that the garbage collector rarely runs anyway. The limit also caps the memory that leaks if one of
	// the program's own finalizers blocks the finalizer goroutine.
	maxLentBytes = 4 * maxPooledBytes
)

func newBufferPool(limit int64) *bufferPool {
	return &bufferPool{limit: int(min(limit, maxPooledBytes))}
}

// borrow returns an empty slice with capacity n, whose memory is not zeroed. used means that the buffer is
// recycled, so its pages are already mapped.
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
	return b[:0:n], used // capped at n, because the rest may hold data of an earlier message
}

// takeFree removes and returns the newest free buffer that holds n bytes and wastes at most a fifth of its
// capacity.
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

// countLent adds size to lentBytes, or returns false if that would exceed maxLentBytes.
func (p *bufferPool) countLent(size int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.lentBytes+size > maxLentBytes {
		return false
	}
	p.lentBytes += size
	return true
}

// put returns a lent buffer to the pool.
func (p *bufferPool) put(b []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lentBytes -= cap(b)
	for p.freeBytes+cap(b) > p.limit { // evict the oldest, whose size may no longer be in demand
		p.remove(0)
	}
	p.free = append(p.free, b)
	p.freeBytes += cap(b)
}

// remove removes free[i]. The caller holds p.mu.
func (p *bufferPool) remove(i int) {
	p.freeBytes -= cap(p.free[i])
	p.minFreeBytes = min(p.minFreeBytes, p.freeBytes)
	p.free = slices.Delete(p.free, i, i+1)
}

// trim releases the buffers that were not needed since the last call.
func (p *bufferPool) trim() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for idle := p.minFreeBytes; len(p.free) > 0 && cap(p.free[0]) <= idle; {
		idle -= cap(p.free[0])
		p.remove(0)
	}
	p.minFreeBytes = p.freeBytes
}

// allocUncleared is make([]byte, 0, n) without zeroing the memory, which would take as long as filling it
// with data.
func allocUncleared(n int) []byte {
	var b strings.Builder // no other code refers to its memory
	b.Grow(n)
	b.WriteByte(0)
	return unsafe.Slice(unsafe.StringData(b.String()), n)[:0]
}
