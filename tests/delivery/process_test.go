package delivery

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

const (
	producersInAProcess = 2
	largeSize           = 300 << 10 // two parts

	// The busy receiver has room for three large messages, and needs busyLargeTime for each.
	busyInboxBytes = 1 << 20
	busyLargeTime  = time.Second
	busySmallTime  = 5 * time.Millisecond
)

// A process is one life of a PID.
type process struct {
	name     string
	node     *fabric.Node
	link     *memcluster.Link
	ledger   *ledger
	isMember bool
	passive  bool
	began    time.Time // when Join was called

	cancelSending context.CancelFunc
	sending       sync.WaitGroup
	handling      sync.WaitGroup
}

// A producer is one goroutine of a process. Only the calls of one producer have an order.
type producer struct {
	*process
	dice *rand.Rand
	busy fabric.PID // the busy receiver, or empty
}

// start starts a process that sends until it is stopped.
func (r *run) start(pid fabric.PID) {
	natstest.Must(r.join(natstest.Within(r.t, 3*time.Minute), fabric.Config{PID: pid, Guest: pid == guest}))(r.t)
}

// join is like start, for a configuration that says what kind of process it is.
func (r *run) join(ctx context.Context, cfg fabric.Config) (*process, error) {
	number := r.started.Add(1)
	p := &process{
		name: fmt.Sprint(cfg.PID, "/", number), link: r.cluster.DirectLink(), ledger: r.ledger,
		isMember: !cfg.Guest && !cfg.Passive, passive: cfg.Passive, began: time.Now(),
	}
	cfg.Cluster = "test"
	cfg.Mode = r.mode
	cfg.URL = memcluster.URLs
	cfg.NATS = p.link.Options()
	cfg.Logger = natstest.OnLog(p.readLog)
	cfg.OnUndeliverable = func(u fabric.Undeliverable) { r.ledger.report(p, u.To, u.ID) }
	if cfg.PID == r.busy {
		cfg.Inbox.Bytes = busyInboxBytes
	}

	var err error
	if p.node, err = fabric.Join(ctx, cfg); err != nil {
		return nil, err
	}
	sendCtx, cancel := context.WithCancel(r.t.Context())
	p.cancelSending = cancel
	r.ledger.add(p)

	if !cfg.Passive {
		p.handling.Go(func() { p.handle(r.t.Context(), cfg.PID == r.busy) })
		p.handling.Go(func() { p.watchEvents(r.t.Context()) })
	}
	for i := range uint64(producersInAProcess) {
		from := &producer{process: p, dice: rand.New(rand.NewPCG(r.seed, number*producersInAProcess+i)), busy: r.busy}
		p.sending.Go(func() { from.send(sendCtx) })
	}
	return p, nil
}

// handle records the messages of p until its node ends.
func (p *process) handle(ctx context.Context, busy bool) {
	_ = p.node.Handle(ctx, 1, func(_ context.Context, m *fabric.Message) ([]byte, error) {
		p.ledger.handle(p, m.ID)
		switch {
		case busy && len(m.Data) == largeSize:
			time.Sleep(busyLargeTime)
		case busy:
			time.Sleep(busySmallTime)
		}
		return nil, nil
	})
}

// watchEvents records when p has no lease or may have missed broadcasts, until its node ends.
func (p *process) watchEvents(ctx context.Context) {
	for event, err := range p.node.Events(ctx) {
		switch {
		case err != nil:
		case event.Kind == fabric.Lost:
			p.ledger.loseLease(p)
		case event.Kind == fabric.Rejoined:
			p.ledger.regainLease(p)
		case event.Kind == fabric.MissedBroadcasts:
			p.ledger.alarm(p)
		}
	}
}

// readLog records the members that p gives up when it leaves.
func (p *process) readLog(r slog.Record) {
	if !strings.HasPrefix(r.Message, "leaving while a member is disconnected") {
		return
	}
	for attr := range r.Attrs {
		if attr.Key == "member" {
			p.ledger.giveUp(p, fabric.PID(attr.Value.String()))
		}
	}
}

// send makes single calls and bursts, in which the kinds of calls are mixed.
func (p *producer) send(ctx context.Context) {
	for ctx.Err() == nil {
		count := 1
		if p.dice.IntN(8) == 0 {
			count = p.dice.IntN(40)
		}
		peer := append(members, guest)[p.dice.IntN(len(members)+1)]
		for range count {
			p.call(ctx, peer)
		}

		select {
		case <-time.After(time.Duration(p.dice.IntN(1200)) * time.Millisecond):
		case <-ctx.Done():
		}
	}
}

// call sends one message to peer or to everyone.
func (p *producer) call(ctx context.Context, peer fabric.PID) {
	m := &fabric.Message{To: peer, Data: make([]byte, 16)}
	if p.dice.IntN(2) == 0 || peer == p.node.PID() {
		m.To = fabric.Everyone
	}
	if p.dice.IntN(200) == 0 || m.To == p.busy && p.dice.IntN(3) == 0 {
		m.Data = make([]byte, largeSize)
	}
	m.ID = p.ledger.begin(p, m.To)

	if m.To == fabric.Everyone || p.dice.IntN(8) > 0 {
		err := p.node.SendMsg(ctx, m)
		p.ledger.end(m.ID, err)
		if m.To == p.busy && errors.Is(err, fabric.ErrInboxFull) {
			p.ledger.refuse(m.ID)
		}
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	_, err := p.node.RequestMsg(ctx, m)
	p.ledger.end(m.ID, err)
}

func (p *process) stopSending() {
	p.cancelSending()
	p.sending.Wait()
}

func (p *process) crash(t *testing.T) {
	p.link.Sever()
	p.end(t, time.Millisecond)
}

// leave ends p in an orderly way, so its messages must still arrive or be reported.
func (p *process) leave(t *testing.T) {
	p.end(t, 30*time.Second)
	p.ledger.leave(p)
}

func (p *process) end(t *testing.T, timeout time.Duration) {
	p.ledger.remove(p)
	p.stopSending()
	_ = p.node.Leave(natstest.Within(t, timeout)) // the ledger has the reports that the error counts
	p.handling.Wait()
}
