package mail

import (
	"context"
	"time"
)

// Fetched records wait in Receiver.fetched until they are delivered, in order, and the receiver reports
// progress for them meanwhile. If they waited in nats.go instead, the server would redeliver them every few
// seconds.

// prefetchCounts counts what has been fetched but not delivered.
type prefetchCounts struct {
	records int // including the one that is being delivered
	singles int // records that are not batches
	bytes   int
}

// enqueue queues d for delivery. It blocks while more than fetchBytes are queued.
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

// deliverPrefetched delivers the messages of these records. It enforces the in-flight limit itself, because
// the server counts a batch as one message.
func (r *Receiver) deliverPrefetched(all []Delivery) {
	for i, d := range all {
		all[i] = Delivery{} // release the memory, because the rest may wait for long
		r.mu.Lock()
		r.prefetched.bytes -= len(d.Data)
		r.wake()
		r.mu.Unlock()
		if d.batch == nil {
			r.deliverSingle(d)
		} else {
			d.batch.deliverAll()
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.prefetched.records -= len(all)
	r.wake()
}

// deliverSingle delivers a message that is in no batch, even if fetching has stopped. But it must
// not overtake a batch of its sender that is left for the next process, so Receiver.close then
// returns it too. A mailbox that ends has no next process.
func (r *Receiver) deliverSingle(d Delivery) {
	r.mu.Lock()
	r.prefetched.singles--
	r.await(func() bool { return r.batched == 0 || r.unsettled() <= r.maxInFlight })
	if r.stoppedSenders[d.From] && !r.Box.Ends {
		d.Received.setState(unread)
		r.mu.Unlock()
		return
	}
	r.mu.Unlock()
	r.Deliver([]Delivery{d})
}

// unsettled returns how many messages have been delivered and are not finished. The caller holds r.mu.
func (r *Receiver) unsettled() int {
	return len(r.records) - r.batches + r.batched - r.prefetched.singles
}

// flush waits until everything fetched has been delivered or the node closes. It waits at most a second,
// because the inbox may be full.
func (r *Receiver) flush() {
	ctx, cancel := context.WithTimeout(r.ctx, time.Second)
	defer cancel()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.awaitWithin(ctx, func() bool { return r.prefetched.records == 0 })
}
