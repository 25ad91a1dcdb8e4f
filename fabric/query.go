package fabric

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/call"
	"github.com/natsfabric/natsfabric/internal/publish"
	"github.com/natsfabric/natsfabric/internal/wake"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A Query says whom [Node.Gather] asks, how, and when it has heard enough.
type Query struct {
	// Topic, if set, has Gather ask the nodes that have joined this topic. Default: all members but this node.
	Topic string
	// Count ends the query after this many answers; failures are not counted. Default:
	// no bound.
	Count int
	// Silence ends the query when no answer and no failure came for this long. Default:
	// no bound.
	Silence time.Duration
	// Type and Header are the message's, as in [Message].
	Type   string
	Header nats.Header
}

// Gather asks many nodes at once and iterates over their answers as they come. Each answer
// is a message From the node that answered. The request is sent when the loop begins, and
// again for each further loop. It keeps the order described at [Node.Send].
//
// Without q.Topic, all members that take messages are asked, even those that never answer. To ask the
// processes of one service, let them call [Node.JoinTopic].
//
// The iteration ends without an error when q.Count answers have come, or when nothing came
// for q.Silence. Without q.Topic it also ends when every member that was in the view at the
// beginning has answered or failed. A node does not know who has joined a topic, so with
// q.Topic either Count or Silence is required. To learn who has not answered then, let those nodes
// show their role in [Config].Meta, and compare the answers with [Node.View].
//
// For each node that failed, the iterator yields one error, an [Undeliverable] (no pointer) with the
// node's PID in To, and goes on. Its Err wraps
//
//   - [ErrNoPeer]: the node left, or its lease ran out, before it answered;
//   - [ErrInboxFull]: the node's inbox was full, or there was no room here for its answer:
//     the answers that wait to be read have the bounds of Config.Inbox;
//   - [ErrTooLarge]: the answer is larger than this node's [Inbox].Bytes;
//   - [*RemoteError]: the node's handler returned an error;
//   - [ErrUnreachable]: the server knows nobody who takes broadcasts;
//   - [ErrUnknownOutcome]: the node had not answered when ctx or the time-out ended the
//     query, or when this node closed.
//
// Any other error ends the iteration. It is one of the errors of [Node.Send];
// [ErrNoReceiver] if the server knows nobody who has joined the topic; a [PermissionError];
// or an error that wraps the cause of ctx's end. If ctx has no deadline, the query ends
// after [DefaultRequestTimeout], with an error that wraps [context.DeadlineExceeded]. That time begins anew
// with each part of a large answer.
//
// Only the first answer of a node counts. Gather also ignores the answer of a node that was
// found to have failed, and answers that come after the end. A node that joined after the
// query began may have got the request, too. Gather then also yields its answer. Members
// that take no messages ([Inbox].Off) are not asked.
func (n *Node) Gather(ctx context.Context, q Query, data []byte) iter.Seq2[*Message, error] {
	return func(yield func(*Message, error) bool) {
		if err := n.transport.outbound.gather(ctx, q, data, yield); err != nil {
			yield(nil, fmt.Errorf("gather: %w", err))
		}
	}
}

// A query is a request of Gather that waits for answers. It queues one result for each node: the
// node's answer, or why there is none.
type query struct {
	id              uint64
	secret, subject string
	wake            wake.Signal // there is something new

	mu         *sync.Mutex // that of queries; guards the fields below
	hasResult  map[PID]bool
	queue      []call.Result
	waiting    int       // answers from the network that are in queue
	bytes      int64     // size of their data
	lastActive time.Time // when the last result or part came, or the query began
	lastPart   time.Time // when the last part of a large answer came, or the query began
	err        error     // why the query ends, if not because of ctx
}

// queries holds the outstanding queries by their secrets.
type queries struct {
	*transportEnv

	// maxMsgs bounds the answers that wait in each query. Once a query has the results of maxMsgs
	// nodes, it takes further answers from members only.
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

// match returns the query that a tag is for, or nil.
func (s *queries) match(t wire.Tag) *query {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w := s.bySecret[t.Secret]; w != nil && w.id == t.ID {
		return w
	}
	return nil
}

// handleReply takes an answer from the network. It does not block.
func (s *queries) handleReply(t wire.Tag, a call.Result) {
	if w := s.match(t); w != nil && a.From != wire.External {
		s.add(w, a)
	}
}

// extendTimeout notes that a part of an answer has come for the query with a secret.
func (s *queries) extendTimeout(secret string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w := s.bySecret[secret]; w != nil {
		w.lastPart = time.Now()
		w.lastActive = w.lastPart
	}
}

// fail ends the query that a tag is for, because the query was not published or, if err is
// call.ErrBounced, reached nobody.
func (s *queries) fail(t wire.Tag, err error) {
	if w := s.match(t); w != nil {
		w.fail(err)
	}
}

// failSubject ends the queries published to subject that go on, and returns how many there were.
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

// add queues a, the result of one node, unless that node has one already. An answer for which
// there is no room becomes a failure.
func (s *queries) add(w *query, a call.Result) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.hasResult[PID(a.From)] {
		return
	}
	if a.Err == nil {
		// Without this bound, processes outside the view could make w.known grow without end.
		if len(w.hasResult) >= s.maxMsgs && !s.cfg.peers.isMember(PID(a.From)) {
			s.refused.Add(1)
			return
		}
		if size := int64(len(a.Data)); w.waiting >= s.maxMsgs || w.bytes+size > s.maxBytes {
			s.refused.Add(1)
			a = call.Result{From: a.From, Err: fmt.Errorf("%w: too many answers wait to be read", ErrInboxFull)}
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

// silentFor returns how much time has passed since the last result or part, and since the last part.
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

// failLocked notes that the query ends because of err. It returns false if the query has ended before. The caller
// holds w.mu.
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

// A gatherLoop is one range over what Gather returns.
type gatherLoop struct {
	outbound *outbound
	opts     Query
	query    *query
	yield    func(*Message, error) bool

	replies int
	waiting map[PID]uint64 // incarnations of the members that have no result yet; nil for a topic
	watched map[PID]uint64 // incarnations of the members asked that were in the last view
}

// gather asks, and passes the results to yield. It returns the error that ends the iteration,
// or nil if the query is complete or the caller has left the loop.
func (s *outbound) gather(ctx context.Context, q Query, data []byte, yield func(*Message, error) bool) error {
	if q.Count < 0 || q.Silence < 0 || q.Topic != "" && q.Count == 0 && q.Silence == 0 {
		return &ConfigError{"Query", "it needs a Count or a Silence, neither negative, to ask a topic"}
	}
	d, err := s.destFor(ctx, &Message{To: Everyone, Topic: q.Topic})
	if err == nil {
		err = cmp.Or(wire.CheckHeader(q.Header), wire.CheckType(q.Type))
	}
	if err != nil {
		return err
	}
	g := &gatherLoop{outbound: s, opts: q, yield: yield}
	var changed <-chan struct{}
	if q.Topic == "" {
		if g.waiting, changed = s.cfg.peers.receivers(); g.waiting == nil {
			g.waiting = map[PID]uint64{}
		}
		delete(g.waiting, s.cfg.pid)
		g.watched = maps.Clone(g.waiting)
		if len(g.waiting) == 0 {
			return nil
		}
	}
	g.query = s.queries.open(s.ids.Add(1), d.Subject)
	defer s.queries.close(g.query)
	o := publish.Outgoing{Kind: wire.KindRequest, ID: g.query.id, Secret: g.query.secret, Wait: timeoutMillis(ctx, wire.KindRequest), Type: q.Type, Header: q.Header, Data: data}
	if err := s.postAwaited(ctx, d, &o); err != nil {
		return err
	}
	return g.run(ctx, changed)
}

// run passes on the results as they come. It returns what inquire returns.
func (g *gatherLoop) run(ctx context.Context, changed <-chan struct{}) error {
	var timeout, silence <-chan time.Time
	if _, ok := ctx.Deadline(); !ok {
		timeout = time.After(DefaultRequestTimeout)
	}
	if g.opts.Silence > 0 {
		silence = time.After(g.opts.Silence)
	}
	for {
		if done, err := g.yieldQueued(ctx); done || err != nil {
			return err
		}
		var end error
		select {
		case <-g.query.wake:
		case <-changed:
			changed = g.failDeparted()
		case <-silence:
			if quiet, _ := g.query.silentFor(); quiet < g.opts.Silence { // a result came, perhaps while the caller was busy
				silence = time.After(g.opts.Silence - quiet)
				continue
			}
			_, err := g.yieldQueued(ctx) // results that came at the same moment
			return err
		case <-ctx.Done():
			end = context.Cause(ctx)
		case <-timeout:
			if _, quiet := g.query.silentFor(); quiet < DefaultRequestTimeout {
				timeout = time.After(DefaultRequestTimeout - quiet)
				continue
			}
			end = context.DeadlineExceeded
		case <-g.outbound.scope.Done:
			end = ErrClosed
		}
		if end != nil {
			return g.finishEarly(ctx, end)
		}
	}
}

// yieldQueued passes the queued results to the caller. done is true when the query needs no more
// results, or when the caller has left the loop.
func (g *gatherLoop) yieldQueued(ctx context.Context) (done bool, err error) {
	for {
		a, ok, err := g.query.next()
		switch {
		case ok:
		case err == call.ErrBounced && g.opts.Topic == "":
			g.failUnreachable()
			continue
		case err == call.ErrBounced:
			return true, ErrNoReceiver
		default:
			return false, err
		}
		from := PID(a.From)
		delete(g.waiting, from)
		if a.Kind == wire.KindReply {
			g.replies++
			m := &Message{From: from, To: g.outbound.cfg.pid, Topic: g.opts.Topic, ID: g.query.id, Type: a.Type, Data: a.Data}
			ok = g.yield(m, nil)
		} else {
			ok = g.yieldFailure(from, g.outbound.resultError(ctx, from, a))
		}
		if !ok || g.replies == g.opts.Count && g.replies > 0 || g.waiting != nil && len(g.waiting) == 0 {
			return true, nil
		}
	}
}

func (g *gatherLoop) yieldFailure(pid PID, err error) bool {
	return g.yield(nil, Undeliverable{To: pid, ID: g.query.id, Err: err})
}

// failUnreachable queues ErrUnreachable for each member without a result, because nobody takes broadcasts.
func (g *gatherLoop) failUnreachable() {
	g.query.mu.Lock()
	g.query.err = nil
	g.query.mu.Unlock()
	for _, pid := range slices.Sorted(maps.Keys(g.waiting)) {
		g.outbound.queries.add(g.query, call.Result{From: string(pid), Err: ErrUnreachable})
	}
}

var errMemberGone = fmt.Errorf("%w: it left, or its lease ran out, before it answered", ErrNoPeer)

// failDeparted finds the members that are gone. If the answer of such a member reached the connection
// before the news that it is gone, the answer counts.
func (g *gatherLoop) failDeparted() (changed <-chan struct{}) {
	view, changed := g.outbound.cfg.peers.receivers()
	var gone []PID
	for pid, inc := range g.watched {
		if now, ok := view[pid]; !ok || now != inc {
			gone = append(gone, pid)
			delete(g.watched, pid)
		}
	}
	if len(gone) == 0 {
		return changed
	}
	slices.Sort(gone)
	tell := func() {
		for _, pid := range gone {
			g.outbound.queries.add(g.query, call.Result{From: string(pid), Err: errMemberGone})
		}
	}
	if err := g.outbound.nc.Barrier(tell); err != nil { // the connection is closed
		tell()
	}
	return changed
}

// finishEarly passes on the queued results, and then an error for each member that has not answered.
// It returns an error that wraps cause, unless the query is complete or the caller has left the loop.
func (g *gatherLoop) finishEarly(ctx context.Context, cause error) error {
	if done, err := g.yieldQueued(ctx); done || err != nil {
		return err
	}
	awaiting := len(g.waiting)
	for _, pid := range slices.Sorted(maps.Keys(g.waiting)) {
		if !g.yieldFailure(pid, fmt.Errorf("%w: no answer: %w", ErrUnknownOutcome, cause)) {
			return nil
		}
	}
	if awaiting == 0 {
		return fmt.Errorf("%d have answered: %w", g.replies, cause)
	}
	return fmt.Errorf("%d have answered, %d have not: %w", g.replies, awaiting, cause)
}
