package election

import (
	"encoding/json"
	"errors"
	"sync"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// A post exchanges messages about elections with the posts of other nodes. A node has one
// post, with one subscription, for all its elections. The messages do not decide who leads: the
// bucket does. They only settle who comes next, and there are none while no candidate comes or
// goes.
//
// A candidate tells the leader that it stands. The leader keeps the queue of the candidates. It
// tells the first [standbys] of them their rank, and tells the others that they have none. So when
// the leader is gone, a few candidates compete for the claim one after the other, and not all at
// once.
type post struct {
	host *roster.Host
	me   string

	mu          sync.Mutex // guards the fields below
	queues      map[string]*queue
	candidacies map[string]*candidacy
	asked       map[string]chan<- error // where refusals of this node's requests go, by id
}

// A message goes from one post to another.
type message struct {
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

// postOf returns the node's post.
func postOf(node *fabric.Node, host *roster.Host) (*post, error) {
	v, err := host.Session.Shared("election", func() (any, error) {
		o := &post{
			host: host, me: string(node.PID()),
			queues: map[string]*queue{}, candidacies: map[string]*candidacy{}, asked: map[string]chan<- error{},
		}
		_, err := host.Signals.OnSignal(postKind(o.me), o.hear) // until the node ends
		return o, err
	})
	if err != nil {
		return nil, err
	}
	return v.(*post), nil
}

// postKind returns the kind of signal that the post of pid listens to.
func postKind(pid string) string { return "elect-" + pid }

// tell sends m to the post of pid. The message may get lost.
func (o *post) tell(pid string, m message) {
	data, err := json.Marshal(m)
	if err == nil {
		err = o.host.Signals.Signal(postKind(pid), data)
	}
	if err != nil {
		o.host.Logger.Debug("message not sent", "to", pid, "op", m.Op, "election", m.Name, "err", err)
	}
}

// hear handles a message. It must not block.
func (o *post) hear(from string, data []byte) {
	var m message
	if err := json.Unmarshal(data, &m); err != nil {
		o.host.Logger.Debug("message not understood", "from", from, "err", err)
		return
	}
	o.mu.Lock()
	q, s, refused := o.queues[m.Name], o.candidacies[m.Name], o.asked[m.ID]
	if m.Op == opStand && q == nil && s != nil {
		s.early[from] = m // the bucket already has this node as the leader, and its term is about to begin
	}
	if m.Op == opWithdraw && s != nil {
		delete(s.early, from)
	}
	o.mu.Unlock()
	switch m.Op {
	case opStand:
		if q != nil {
			q.enter(from, m)
		}
	case opWithdraw:
		if q != nil {
			q.remove(from)
		}
	case opRank:
		if s != nil {
			s.ranked(m)
		}
	case opCall:
		if s != nil && s.cfg.Get().Name != "" { // a node that only tries does not stand
			o.tell(from, s.message())
		}
	case opHandOver, opResign:
		if err := o.obey(m); err != nil {
			o.tell(from, message{Op: opRefuse, Name: m.Name, ID: m.ID, Reason: err.Error()})
		}
	case opRefuse:
		if refused != nil {
			select {
			case refused <- refusal(m.Reason):
			default: // a refusal is waiting already
			}
		}
	}
}

// obey asks this node's term that m names to end. If it cannot, it returns the reason.
func (o *post) obey(m message) error {
	o.mu.Lock()
	q := o.queues[m.Name]
	o.mu.Unlock()
	switch {
	case q == nil || q.term.Token() != m.Token:
		return ErrNoLeader // there is another term by now
	case m.Op == opResign:
		q.term.ask("")
		return nil
	case m.To == "":
		to, ok := q.first()
		if !ok {
			return ErrNoCandidate
		}
		q.term.ask(to)
		return nil
	case !q.has(m.To):
		o.tell(m.To, message{Op: opCall, Name: m.Name}) // the process that asked will ask again
		return ErrNoCandidate
	}
	q.term.ask(m.To)
	return nil
}

// request sends m to the leader. If this node is the leader, it handles m itself, because a signal
// does not come back to its sender.
func (o *post) request(pid string, m message) {
	if pid != o.me {
		o.tell(pid, m)
		return
	}
	if err := o.obey(m); err != nil {
		data, _ := json.Marshal(message{Op: opRefuse, Name: m.Name, ID: m.ID, Reason: err.Error()})
		o.hear(o.me, data)
	}
}

// await returns a channel for the refusal of the request id. The channel works until forget is
// called.
func (o *post) await(id string) (refused <-chan error, forget func()) {
	c := make(chan error, 1) // capacity 1: a second refusal says nothing new
	o.mu.Lock()
	defer o.mu.Unlock()
	o.asked[id] = c
	return c, func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		delete(o.asked, id)
	}
}

// refusal returns the error for the reason that another post sent.
func refusal(reason string) error {
	for _, err := range []error{ErrNoCandidate, ErrNoLeader} {
		if reason == err.Error() {
			return err
		}
	}
	return errors.New("election: refused: " + reason)
}

// openQueue opens the queue of t, whose other fields are complete.
func (o *post) openQueue(t *Term) *queue {
	q := &queue{o: o, term: t, candidates: map[string]*candidate{}}
	o.mu.Lock()
	o.queues[t.e.cfg.Name] = q
	var early map[string]message
	if s := o.candidacies[t.e.cfg.Name]; s != nil {
		early, s.early = s.early, map[string]message{}
	}
	o.mu.Unlock()
	for pid, m := range early {
		q.enter(pid, m)
	}
	return q
}

// closeQueue closes the queue q.
func (o *post) closeQueue(q *queue) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.queues[q.term.e.cfg.Name] == q {
		delete(o.queues, q.term.e.cfg.Name)
	}
}
