package election

import (
	"encoding/json"
	"errors"
	"sync"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// A signalRouter exchanges messages about elections with the posts of other nodes. A node has one
// post, with one subscription, for all its elections. The messages do not decide who leads: the
// bucket does. They only settle who comes next, and there are none while no candidate comes or
// goes.
//
// A candidate tells the leader that it stands. The leader keeps the queue of the candidates. It
// tells the first [standbys] of them their rank, and tells the others that they have none. So when
// the leader is gone, a few candidates compete for the claim one after the other, and not all at
// once.
type signalRouter struct {
	host *roster.Host
	pid  string

	mu              sync.Mutex // guards the fields below
	queues          map[string]*candidateQueue
	candidacies     map[string]*candidacy
	pendingRequests map[string]chan<- error // where refusals of this node's requests go, by id
}

// A controlMsg goes from one post to another.
type controlMsg struct {
	Op       string `json:"op"`
	Name     string `json:"name"` // of the election
	Token    uint64 `json:"token,omitempty"`
	Inc      uint64 `json:"inc,omitempty"` // of the candidate
	Priority int    `json:"priority,omitempty"`
	Preempt  bool   `json:"preempt,omitempty"`
	Guest    bool   `json:"guest,omitempty"` // the candidate is not in the view of the members
	Rank     int    `json:"rank,omitempty"`
	Of       int    `json:"of,omitempty"`
	To       string `json:"to,omitempty"`
	ID       string `json:"id,omitempty"`
	Reason   string `json:"reason,omitempty"`
}

const (
	opStand    = "stand"    // candidate to leader: I stand
	opWithdraw = "withdraw" // candidate to leader: I no longer stand
	opRank     = "rank"     // leader to candidate: your rank is Rank, of Of; standbys means none
	opCall     = "call"     // leader to anyone: do you stand?
	opHandOver = "handover" // anyone to leader of term Token: hand over to To, or to the first if To is empty
	opResign   = "resign"   // anyone to leader of term Token: resign
	opRefuse   = "refuse"   // leader to the one that asked: no, for this Reason
)

// routerOf returns the node's post.
func routerOf(node *fabric.Node, host *roster.Host) (*signalRouter, error) {
	v, err := host.Session.Shared("election", func() (any, error) {
		router := &signalRouter{
			host: host, pid: string(node.PID()),
			queues: map[string]*candidateQueue{}, candidacies: map[string]*candidacy{}, pendingRequests: map[string]chan<- error{},
		}
		_, err := host.Signals.OnSignal(routerSignalKind(router.pid), router.receive) // until the node ends
		return router, err
	})
	if err != nil {
		return nil, err
	}
	return v.(*signalRouter), nil
}

// routerSignalKind returns the kind of signal that the post of pid listens to.
func routerSignalKind(pid string) string { return "elect-" + pid }

// send sends m to the post of pid. The message may get lost.
func (router *signalRouter) send(pid string, m controlMsg) {
	data, err := json.Marshal(m)
	if err == nil {
		err = router.host.Signals.Signal(routerSignalKind(pid), data)
	}
	if err != nil {
		router.host.Logger.Debug("message not sent", "to", pid, "op", m.Op, "election", m.Name, "err", err)
	}
}

// receive handles a message. It must not block.
func (router *signalRouter) receive(from string, data []byte) {
	var m controlMsg
	if err := json.Unmarshal(data, &m); err != nil {
		router.host.Logger.Debug("message not understood", "from", from, "err", err)
		return
	}
	router.mu.Lock()
	q, c, refused := router.queues[m.Name], router.candidacies[m.Name], router.pendingRequests[m.ID]
	if m.Op == opStand && q == nil && c != nil {
		c.earlyCandidates[from] = m // the bucket already has this node as the leader, and its term is about to begin
	}
	if m.Op == opWithdraw && c != nil {
		delete(c.earlyCandidates, from)
	}
	router.mu.Unlock()
	switch m.Op {
	case opStand:
		if q != nil {
			q.add(from, m)
		}
	case opWithdraw:
		if q != nil {
			q.remove(from)
		}
	case opRank:
		if c != nil {
			c.storeRank(m)
		}
	case opCall:
		if c != nil && c.cfg.Get().Name != "" { // a node that only tries does not stand
			router.send(from, c.standMsg())
		}
	case opHandOver, opResign:
		if err := router.handleStepDown(m); err != nil {
			router.send(from, controlMsg{Op: opRefuse, Name: m.Name, ID: m.ID, Reason: err.Error()})
		}
	case opRefuse:
		if refused != nil {
			select {
			case refused <- refusalError(m.Reason):
			default: // a refusal is waiting already
			}
		}
	}
}

// handleStepDown asks this node's term that m names to end. If it cannot, it returns the reason.
func (router *signalRouter) handleStepDown(m controlMsg) error {
	router.mu.Lock()
	q := router.queues[m.Name]
	router.mu.Unlock()
	switch {
	case q == nil || q.term.Token() != m.Token:
		return ErrNoLeader // there is another term by now
	case m.Op == opResign:
		q.term.requestHandover("")
		return nil
	case m.To == "":
		to, ok := q.first()
		if !ok {
			return ErrNoCandidate
		}
		q.term.requestHandover(to)
		return nil
	case !q.has(m.To):
		router.send(m.To, controlMsg{Op: opCall, Name: m.Name}) // the process that asked will ask again
		return ErrNoCandidate
	}
	q.term.requestHandover(m.To)
	return nil
}

// sendToLeader sends m to the leader. If this node is the leader, it handles m itself, because a signal
// does not come back to its sender.
func (router *signalRouter) sendToLeader(pid string, m controlMsg) {
	if pid != router.pid {
		router.send(pid, m)
		return
	}
	if err := router.handleStepDown(m); err != nil {
		data, _ := json.Marshal(controlMsg{Op: opRefuse, Name: m.Name, ID: m.ID, Reason: err.Error()})
		router.receive(router.pid, data)
	}
}

// registerRequest returns a channel for the refusal of the request id. The channel works until forget is
// called.
func (router *signalRouter) registerRequest(id string) (refused <-chan error, forget func()) {
	c := make(chan error, 1) // capacity 1: a second refusal says nothing new
	router.mu.Lock()
	defer router.mu.Unlock()
	router.pendingRequests[id] = c
	return c, func() {
		router.mu.Lock()
		defer router.mu.Unlock()
		delete(router.pendingRequests, id)
	}
}

// refusalError returns the error for the reason that another post sent.
func refusalError(reason string) error {
	for _, err := range []error{ErrNoCandidate, ErrNoLeader} {
		if reason == err.Error() {
			return err
		}
	}
	return errors.New("election: refused: " + reason)
}

// openQueue opens the queue of t, whose other fields are complete.
func (router *signalRouter) openQueue(t *Term) *candidateQueue {
	q := &candidateQueue{router: router, term: t, candidates: map[string]*candidate{}}
	router.mu.Lock()
	router.queues[t.e.cfg.Name] = q
	var early map[string]controlMsg
	if c := router.candidacies[t.e.cfg.Name]; c != nil {
		early, c.earlyCandidates = c.earlyCandidates, map[string]controlMsg{}
	}
	router.mu.Unlock()
	for pid, m := range early {
		q.add(pid, m)
	}
	return q
}

// closeQueue closes the queue q.
func (router *signalRouter) closeQueue(q *candidateQueue) {
	router.mu.Lock()
	defer router.mu.Unlock()
	if router.queues[q.term.e.cfg.Name] == q {
		delete(router.queues, q.term.e.cfg.Name)
	}
}
