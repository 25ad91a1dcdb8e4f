package fabric

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/wake"
	"github.com/natsfabric/natsfabric/internal/messaging/call"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A query is the receiving side of one Gather. It queues one result per node: the node's reply, or the
// reason why there is none.
type query struct {
	id              uint64
	secret, subject string
	wake            wake.Signal // signals a new result or error

	mu         *sync.Mutex // points to queries.mu; guards the fields below
	hasResult  map[PID]bool
	queue      []call.Result
	waiting    int       // the number of replies in queue, excluding failures
	bytes      int64     // the total size of their data
	lastActive time.Time // when the last result or part arrived, or the query started
	lastPart   time.Time // when the last part of a large reply arrived, or the query started
	err        error     // why the query ends, if not because of ctx
}

// queries holds the outstanding queries, indexed by their secrets.
type queries struct {
	*transportEnv

	// maxMsgs limits the waiting replies of each query. Once a query has results from maxMsgs nodes, it
	// accepts further replies only from members.
	maxMsgs  int
	maxBytes int64
	refused  atomic.Uint64

	mu       sync.Mutex // guards bySecret, and what the queries have received
	bySecret map[string]*query
}

func (q *queries) open(id uint64, subject string) *query {
	w := &query{mu: &q.mu, id: id, secret: wire.Random(wire.SecretLen), subject: subject, wake: wake.NewSignal(), hasResult: make(map[PID]bool), lastActive: time.Now()}
	w.lastPart = w.lastActive
	q.mu.Lock()
	q.bySecret[w.secret] = w
	q.mu.Unlock()
	return w
}

func (q *queries) close(w *query) {
	q.mu.Lock()
	delete(q.bySecret, w.secret)
	q.mu.Unlock()
}

// match returns the query that a tag belongs to, or nil.
func (q *queries) match(t wire.Tag) *query {
	q.mu.Lock()
	defer q.mu.Unlock()
	if w := q.bySecret[t.Secret]; w != nil && w.id == t.ID {
		return w
	}
	return nil
}

// handleReply adds a received reply to its query. It does not block.
func (q *queries) handleReply(t wire.Tag, a call.Result) {
	if w := q.match(t); w != nil && a.From != wire.External {
		q.add(w, a)
	}
}

// extendTimeout records that a part of a reply has arrived for the query with the given secret.
func (q *queries) extendTimeout(secret string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if w := q.bySecret[secret]; w != nil {
		w.lastPart = time.Now()
		w.lastActive = w.lastPart
	}
}

// fail ends the query that a tag belongs to, because it could not be published or, if err is
// call.ErrBounced, had no subscriber.
func (q *queries) fail(t wire.Tag, err error) {
	if w := q.match(t); w != nil {
		w.fail(err)
	}
}

// failSubject ends the running queries that were published to subject, and returns their number.
func (q *queries) failSubject(subject string, err error) (n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, w := range q.bySecret {
		if w.subject == subject && w.failLocked(err) {
			n++
		}
	}
	return n
}

// add queues the result of one node, unless that node already has one. A reply that does not fit is
// replaced by a failure.
func (q *queries) add(w *query, a call.Result) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.hasResult[PID(a.From)] {
		return
	}
	if a.Err == nil {
		// Without this limit, processes outside the view could make w.hasResult grow indefinitely.
		if len(w.hasResult) >= q.maxMsgs && !q.cfg.peers.isMember(PID(a.From)) {
			q.refused.Add(1)
			return
		}
		if size := int64(len(a.Data)); w.waiting >= q.maxMsgs || w.bytes+size > q.maxBytes {
			q.refused.Add(1)
			a = call.Result{From: a.From, Err: fmt.Errorf("%w: too many replies are waiting to be read", ErrInboxFull)}
		} else {
			w.waiting++
			w.bytes += size
		}
	}
	w.hasResult[PID(a.From)] = true
	w.queue = append(w.queue, a)
	w.lastActive = time.Now()
	w.wake.Set()
}

// silentFor returns the time since the last result or part, and the time since the last part.
func (q *query) silentFor() (all, parts time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return time.Since(q.lastActive), time.Since(q.lastPart)
}

func (q *query) fail(err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.failLocked(err)
}

// failLocked ends the query with err. It returns false if the query had already ended. The caller holds
// q.mu.
func (q *query) failLocked(err error) (first bool) {
	if first = q.err == nil; first {
		q.err = err
	}
	q.wake.Set()
	return first
}

// next removes and returns the oldest result. If there is none, err is why the query ends, or nil.
func (q *query) next() (a call.Result, ok bool, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.queue) == 0 {
		return call.Result{}, false, q.err
	}
	a = q.queue[0]
	q.queue[0] = call.Result{}
	q.queue = q.queue[1:]
	if a.Err == nil {
		q.waiting--
		q.bytes -= int64(len(a.Data))
	}
	return a, true, nil
}
