package fabric

import (
	"context"
	"slices"
	"sync"
)

// A queueSet has the open handlerQueues of a node, for Drain, Leave and Stats.
type queueSet struct {
	mu     sync.Mutex // guards the fields below
	open   []*handlerQueue
	closed Stats // the totals of the queues that were removed
}

func (s *queueSet) add(q *handlerQueue) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open = append(s.open, q)
}

func (s *queueSet) remove(q *handlerQueue) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open = slices.DeleteFunc(s.open, func(other *handlerQueue) bool { return other == q })
	q.addStats(&s.closed)
}

func (s *queueSet) all() []*handlerQueue {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.open)
}

// services returns a snapshot of the queues of services.
func (s *queueSet) services() *queueSet {
	isOther := func(q *handlerQueue) bool { return q.kind != serviceQueue }
	return &queueSet{open: slices.DeleteFunc(s.all(), isOther)}
}

// stats adds the counters of all queues to sum, including closed ones.
func (s *queueSet) stats(sum *Stats) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sum.Received += s.closed.Received
	sum.Rejected += s.closed.Rejected
	sum.Dropped += s.closed.Dropped
	for _, q := range s.open {
		q.addStats(sum)
	}
}

func (q *handlerQueue) addStats(sum *Stats) {
	var own Stats
	q.inbox.stats(&own)
	sum.Received += own.Received
	sum.Rejected += own.Rejected
	sum.Dropped += own.Dropped
	sum.Waiting += own.Waiting
}

// unhandled returns how many messages wait for a worker or are being handled.
func (s *queueSet) unhandled() (n int) {
	for _, q := range s.all() {
		n += q.inbox.unhandled()
	}
	return n
}

func (s *queueSet) inboxes() (all []*inbox) {
	for _, q := range s.all() {
		all = append(all, q.inbox)
	}
	return all
}

// drain tells the server to send no more messages to the subscriptions of any queue.
func (s *queueSet) drain() {
	for _, q := range s.all() {
		q.drain()
	}
}

// awaitEnd waits, after drain, until the queues have every message that was in flight, or until ctx
// ends.
func (s *queueSet) awaitEnd(ctx context.Context) {
	for _, q := range s.all() {
		for _, sub := range q.subscriptions() {
			sub.awaitEnd(ctx)
		}
	}
}
