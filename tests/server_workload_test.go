//go:build unix

package tests

import (
	"context"
	"crypto/rand"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/login"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// workloadInterval is the length of a term, and the pause between two messages of one member.
const workloadInterval = 400 * time.Millisecond

// A serverWorkload has three members take turns as leader and send durable messages. Nobody
// receives those until the end, so they must survive everything that happens to the servers.
type serverWorkload struct {
	t       *testing.T
	context string // the path of client.json
	stop    func() // set by start

	mu     sync.Mutex // guards the fields below
	terms  []natstest.LeaderPeriod
	stored []string // the messages that the servers have acknowledged
	// restores counts how often the data went back in time. Term numbers may repeat then.
	restores int
}

func (w *serverWorkload) join(cfg fabric.Config) *fabric.Node {
	w.t.Helper()
	cfg.Cluster = "shop"
	cfg.Lease = 15 * time.Second
	cfg.Login = login.Context(w.context)
	return natstest.Must(fabric.Join(natstest.Within(w.t, 2*nodetest.WaitTimeout), cfg))(w.t)
}

func (w *serverWorkload) joinAsReceiver() *fabric.Node {
	return w.join(fabric.Config{PID: "stock", Mailbox: fabric.Mailbox{On: true}})
}

func (w *serverWorkload) start() {
	if w.stop == nil {
		nodetest.Leave(w.t, w.joinAsReceiver()) // creates the mailbox
	}

	var members sync.WaitGroup
	ctx, cancel := context.WithCancel(w.t.Context())
	w.stop = func() {
		cancel()
		members.Wait()
	}
	w.t.Cleanup(w.stop)

	for range 3 {
		node := w.join(fabric.Config{})
		e := natstest.Must(election.New(node, election.Config{Name: "billing"}))(w.t)
		members.Go(func() { w.send(ctx, node) })
		members.Go(func() {
			w.lead(ctx, node.PID(), e)
			node.Leave(ctx)
		})
	}
}

func (w *serverWorkload) lead(ctx context.Context, pid fabric.PID, e *election.Election) {
	for pause.For(ctx, probeInterval) == nil {
		e.Lead(ctx, func(ctx context.Context, term *election.Term) error {
			period := natstest.LeaderPeriod{PID: string(pid), Term: term.Number(), Token: term.Token(), From: time.Now()}
			pause.For(ctx, workloadInterval)
			period.To = time.Now()

			w.mu.Lock()
			defer w.mu.Unlock()
			period.Bucket = w.restores
			w.terms = append(w.terms, period)
			return nil
		})
	}
}

func (w *serverWorkload) send(ctx context.Context, node *fabric.Node) {
	for pause.For(ctx, workloadInterval) == nil {
		text := rand.Text()
		if node.SendMsg(ctx, &fabric.Message{To: "stock", Mode: fabric.Durable, Data: []byte(text)}) == nil {
			w.mu.Lock()
			w.stored = append(w.stored, text)
			w.mu.Unlock()
		}
	}
}

// history returns the finished terms and the acknowledged messages.
func (w *serverWorkload) history() (terms []natstest.LeaderPeriod, stored []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.terms), slices.Clone(w.stored)
}

// rewind excuses the loss of all messages but those that a restored store must have.
func (w *serverWorkload) rewind(kept []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stored = kept
	w.restores++
}

// awaitProgress waits for more terms and messages than can have been in flight, and checks that
// leaders have never overlapped and that their tokens have always risen.
func (w *serverWorkload) awaitProgress() {
	w.t.Helper()
	oldTerms, oldStored := w.history()
	natstest.Eventually(w.t, "new terms and messages", func() bool {
		terms, stored := w.history()
		return len(terms) > len(oldTerms)+2 && len(stored) > len(oldStored)+3
	})

	terms, _ := w.history()
	for _, violation := range natstest.CheckLeaderPeriods(terms) {
		w.t.Error(violation)
	}
}

// checkMessages stops the members, and receives every acknowledged message.
func (w *serverWorkload) checkMessages() {
	w.t.Helper()
	w.stop()
	terms, missing := w.history()
	w.t.Logf("%d terms, %d messages", len(terms), len(missing))

	receiver := w.joinAsReceiver()
	ctx := natstest.Within(w.t, nodetest.WaitTimeout)
	defer receiver.Leave(ctx)
	for len(missing) > 0 {
		m, err := receiver.Receive(ctx)
		if err != nil {
			w.t.Fatalf("%d acknowledged messages are lost: %v", len(missing), err)
		}
		missing = slices.DeleteFunc(missing, func(text string) bool { return text == string(m.Data) })
		m.Done(ctx, nil)
	}
}
