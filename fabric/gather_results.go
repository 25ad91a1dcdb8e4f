package fabric

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/natsfabric/natsfabric/internal/call"
	"github.com/natsfabric/natsfabric/internal/wake"
	"github.com/natsfabric/natsfabric/internal/wire"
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

	mu       sync.Mutex // guards m, and what the queries have received
	bySecret map[string]*query
}

func (s *queries) open(id uint64, subject string) *query {
	w := &query{mu: &s.mu, id: id, secret: wire.Random(wire.SecretLen), subject: subject, wake: wake.NewSignal(), hasResult: make(map[PID]bool), lastActive: time.Now()}
	w.lastPart = w.lastActive
	s.mu.Lock()
	s.bySecret[w.secret] = w
	s.mu.Unlock()
	return w
}

func (s *queries) close(w *query) {
	s.mu.Lock()
	delete(s.bySecret, w.secret)
	s.mu.Unlock()
}

// match returns the query that a tag belongs to, or nil.
func (s *queries) match(t wire.Tag) *query {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w := s.bySecret[t.Secret]; w != nil && w.id == t.ID {
		return w
	}
	return nil
}

// handleReply adds a received reply to its query. It does not block.
func (s *queries) handleReply(t wire.Tag, a call.Result) {
	if w := s.match(t); w != nil && a.From != wire.External {
		s.add(w, a)
	}
}

// extendTimeout records that a part of a reply has arrived for the query with the given secret.
func (s *queries) extendTimeout(secret string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w := s.bySecret[secret]; w != nil {
		w.lastPart = time.Now()
		w.lastActive = w.lastPart
	}
}

// fail ends the query that a tag belongs to, because it could not be published or, if err is
// call.ErrBounced, had no subscriber.
func (s *queries) fail(t wire.Tag, err error) {
	if w := s.match(t); w != nil {
		w.fail(err)
	}
}

// failSubject ends the running queries that were published to subject, and returns their number.
func (s *queries) failSubject(subject string, err error) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, w := range s.bySecret {
		if w.subject == subject && w.failLocked(err) {
			n++
		}
	}
	return n
}

// add queues the result of one node, unless that node already has one. A reply that does not fit is
// replaced by a failure.
func (s *queries) add(w *query, a call.Result) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.hasResult[PID(a.From)] {
		return
	}
	if a.Err == nil {
		// Without this limit, processes outside the view could make w.hasResult grow indefinitely.
		if len(w.hasResult) >= s.maxMsgs && !s.cfg.peers.isMember(PID(a.From)) {
			s.refused.Add(1)
			return
		}
		if size := int64(len(a.Data)); w.waiting >= s.maxMsgs || w.bytes+size > s.maxBytes {
			s.refused.Add(1)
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
func (w *query) silentFor() (all, parts time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.lastActive), time.Since(w.lastPart)
}

func (w *query) fail(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.failLocked(err)
}

// failLocked ends the query with err. It returns false if the query had already ended. The caller holds
// w.mu.
func (w *query) failLocked(err error) (first bool) {
	if first = w.err == nil; first {
		w.err = err
	}
	w.wake.Set()
	return first
}

// next removes and returns the oldest result. If there is none, err is why the query ends, or nil.
func (w *query) next() (a call.Result, ok bool, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.queue) == 0 {
		return call.Result{}, false, w.err
	}
	a = w.queue[0]
	w.queue[0] = call.Result{}
	w.queue = w.queue[1:]
	if a.Err == nil {
		w.waiting--
		w.bytes -= int64(len(a.Data))
	}
	return a, true, nil
}
