package mail

import (
	"context"
	"time"
)

// The records that were fetched wait in Receiver.fetched until they are handed out, in order. The receiver tells the
// server that it has them. If they waited in nats.go instead, the server would deliver them again every few seconds,
// and the next process could not tell these deliveries from attempts.

// prefetchCounts counts what was fetched and is not handed out.
type prefetchCounts struct {
	records int // including the one that is being handed out
	singles int // records that are no batches
	bytes   int
}

// enqueue has d handed out after all that was fetched before. It waits while too many bytes wait for that.
func (r *Receiver) enqueue(d Delivery) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.prefetched.records++
	r.prefetched.bytes += len(d.Data)
	if d.batch == nil {
		r.prefetched.singles++
	}
	r.fetched.Add(d)
	r.await(func() bool { return r.prefetched.bytes <= fetchBytes })
}

// deliverPrefetched hands out the messages of these records. It waits while more messages than may be in flight are not done:
// the server counts a batch as one message.
func (r *Receiver) deliverPrefetched(all []Delivery) {
	for i, d := range all {
		all[i] = Delivery{} // the others may wait for long
		r.mu.Lock()
		r.prefetched.bytes -= len(d.Data)
		r.wake()
		if d.batch == nil {
			r.prefetched.singles--
			r.await(func() bool { return r.batched == 0 || r.unsettled() <= r.maxInFlight })
		}
		r.mu.Unlock()
		if d.batch == nil {
			r.Deliver([]Delivery{d})
		} else {
			d.batch.deliverAll()
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.prefetched.records -= len(all)
	r.wake()
}

// unsettled returns how many messages were handed out and are not done. The caller holds r.mu.
func (r *Receiver) unsettled() int {
	return len(r.records) - r.batches + r.batched - r.prefetched.singles
}

// flush waits until all that was fetched is handed out, or the node closes, for a second at most: the program may have
// no room.
func (r *Receiver) flush() {
	ctx, cancel := context.WithTimeout(r.ctx, time.Second)
	defer cancel()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.awaitWithin(ctx, func() bool { return r.prefetched.records == 0 })
}
