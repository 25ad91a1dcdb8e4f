package natstest

import (
	"math"
	"net"
	"slices"
	"sync"
	"time"
)

// A queue buffers one direction of a pipe or of a [Wire].
type queue struct {
	mu            sync.Mutex // guards the fields below
	cond          *sync.Cond // signalled when chunks, held or dead change
	chunks        []chunk    // an empty one stands for the end of the connection
	speed         linkSpeed
	held          bool // nothing leaves
	dead          bool // no byte leaves any more
	handshakeDone bool
}

func newQueue() *queue {
	q := &queue{}
	q.cond = sync.NewCond(&q.mu)
	return q
}

// fill reads from a connection until it is closed. It never blocks the writer.
func (q *queue) fill(from net.Conn) {
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		if n > 0 {
			q.add(slices.Clone(buf[:n]))
		}
		if err != nil {
			q.add(nil)
			return
		}
	}
}

func (q *queue) add(b []byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.dead {
		return
	}

	delay := q.speed.delay
	if !q.handshakeDone {
		delay = q.speed.handshakeDelay
	}
	q.chunks = append(q.chunks, chunk{b, time.Now().Add(delay)})
	q.cond.Broadcast()
}

// drain writes bytes to a connection, and closes it when no more will come.
func (q *queue) drain(to net.Conn) {
	defer to.Close()
	for {
		b, transferTime := q.take()
		if len(b) == 0 {
			return
		}
		time.Sleep(transferTime)
		if _, err := to.Write(b); err != nil {
			q.kill()
			return
		}
	}
}

// take waits for bytes that are due, and returns them with the time that they need at the queue's
// rate. It returns no bytes if no more will come.
func (q *queue) take() (b []byte, transferTime time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.awaitDue()

	switch line, rate := q.speed.line, q.speed.rate; {
	case q.handshakeDone && line != nil:
		b = q.removeDue(line.turnSize())
		return b, line.reserve(len(b))
	case q.handshakeDone && rate != 0:
		b = q.removeDue(max(rate/100, 1))
		return b, transferTimeAt(rate, len(b))
	default:
		return q.removeDue(math.MaxInt), 0
	}
}

// awaitDue returns when the first chunk may leave, or the queue is dead. The caller holds q.mu.
func (q *queue) awaitDue() {
	for !q.dead {
		if q.held || len(q.chunks) == 0 {
			q.cond.Wait()
			continue
		}
		wait := time.Until(q.chunks[0].due)
		if wait <= 0 {
			return
		}
		q.mu.Unlock()
		time.Sleep(wait)
		q.mu.Lock()
	}
}

// removeDue removes up to limit bytes that are due, and returns them. The caller holds q.mu.
func (q *queue) removeDue(limit int) (b []byte) {
	for len(q.chunks) > 0 && len(b) < limit {
		next := &q.chunks[0]
		if len(next.b) == 0 || next.due.After(time.Now()) {
			break
		}

		n := min(len(next.b), limit-len(b))
		b = append(b, next.b[:n]...)
		next.b = next.b[n:]
		if len(next.b) == 0 {
			next.b = nil // so that the array of chunks does not keep the bytes alive
			q.chunks = q.chunks[1:]
		}
	}
	return b
}

func (q *queue) setSpeed(speed linkSpeed) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.speed = speed
}

func (q *queue) changeSpeed(change func(*linkSpeed)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	change(&q.speed)
}

func (q *queue) endHandshake() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.handshakeDone = true
}

// hold stops or releases the queue. It reports whether the handshake is complete.
func (q *queue) hold(held bool) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.held = held
	q.cond.Broadcast()
	return q.handshakeDone
}

func (q *queue) isDead() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.dead
}

// kill discards all present and future bytes.
func (q *queue) kill() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.dead = true
	q.chunks = nil
	q.cond.Broadcast()
}
