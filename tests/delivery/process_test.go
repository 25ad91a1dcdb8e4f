package delivery

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// A process is one life of a PID.
type process struct {
	name   string
	node   *fabric.Node
	link   *memcluster.Link
	ledger *ledger

	cancelSending context.CancelFunc
	sending       sync.WaitGroup
	handling      sync.WaitGroup
}

// start starts a process that sends until it is stopped.
func (r *run) start(pid fabric.PID) {
	number := r.ledger.processCount()
	p := &process{name: fmt.Sprint(pid, number), link: r.cluster.DirectLink(), ledger: r.ledger}
	p.node = natstest.Must(fabric.Join(natstest.Within(r.t, 3*time.Minute), fabric.Config{
		Cluster: "test", PID: pid, Guest: pid == guest, URL: memcluster.URLs, NATS: p.link.Options(), Logger: slog.New(slog.DiscardHandler),
		OnUndeliverable: func(u fabric.Undeliverable) { r.ledger.report(p, u.To, u.ID) },
	}))(r.t)
	r.ledger.add(p)

	p.handling.Go(func() {
		_ = p.node.Handle(r.t.Context(), 1, func(_ context.Context, m *fabric.Message) ([]byte, error) { // it ends with the node
			r.ledger.handle(p, m.ID)
			return nil, nil
		})
	})
	ctx, cancel := context.WithCancel(r.t.Context())
	p.cancelSending = cancel
	p.sending.Go(func() { p.send(ctx, rand.New(rand.NewPCG(r.seed, uint64(1+number)))) })
}

// send makes single calls and bursts, in which the kinds of calls are mixed.
func (p *process) send(ctx context.Context, dice *rand.Rand) {
	for ctx.Err() == nil {
		count := 1
		if dice.IntN(8) == 0 {
			count = dice.IntN(40)
		}
		peer := append(members, guest)[dice.IntN(len(members)+1)]
		for range count {
			p.call(ctx, dice, peer)
		}
		time.Sleep(time.Duration(dice.IntN(600)) * time.Millisecond)
	}
}

// call sends one message to peer or to everyone.
func (p *process) call(ctx context.Context, dice *rand.Rand, peer fabric.PID) {
	m := &fabric.Message{To: peer, Data: make([]byte, 16)}
	if dice.IntN(2) == 0 || peer == p.node.PID() {
		m.To = fabric.Everyone
	}
	if dice.IntN(200) == 0 {
		m.Data = make([]byte, 300<<10)
	}
	m.ID = p.ledger.begin(p, m.To)

	if m.To == fabric.Everyone || dice.IntN(8) > 0 {
		p.ledger.end(m.ID, p.node.SendMsg(ctx, m))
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

func (p *process) leave(t *testing.T) { p.end(t, 30*time.Second) }

func (p *process) end(t *testing.T, timeout time.Duration) {
	p.ledger.remove(p)
	p.stopSending()
	_ = p.node.Leave(natstest.Within(t, timeout)) // nothing is owed to or by a process that ends
	p.handling.Wait()
}
