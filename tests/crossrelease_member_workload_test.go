//go:build unix

package tests

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
)

// firstTraffic is the ID before that of the first message of a puppet's traffic to each peer.
const firstTraffic = uint64(1) << 62

// work has the puppet do what members do all day, until it is to end: it sends its peers
// messages of mode Reliable, stands for election and holds indices of a strict group. It
// says each thing that it takes, and gives back, before another can have it.
func (p *puppet) work(ctx context.Context, o puppetOrder) (puppetWord, error) {
	ctx, stop := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	p.mu.Lock()
	p.rest = func() { stop(); wg.Wait() }
	p.mu.Unlock()
	for _, to := range o.Peers {
		wg.Go(func() { p.traffic(ctx, to) })
	}
	e, err := election.New(p.node, election.Config{Name: o.Name})
	if err != nil {
		return puppetWord{}, err
	}
	wg.Go(func() {
		for ctx.Err() == nil {
			err := e.Lead(ctx, func(ctx context.Context, term *election.Term) error {
				p.say(puppetWord{Kind: "takes", Text: o.Name, Number: term.Number(), Token: term.Token(), At: time.Now()})
				<-ctx.Done()
				p.say(puppetWord{Kind: "gives", Text: o.Name, Token: term.Token(), At: time.Now()})
				return nil
			})
			if err != nil && ctx.Err() == nil {
				fmt.Fprintln(os.Stderr, "lead:", err)
			}
		}
	})
	return puppetWord{}, p.hold(ctx, o, &wg)
}

// hold joins the strict group, and leaves it when ctx ends.
func (p *puppet) hold(ctx context.Context, o puppetOrder, wg *sync.WaitGroup) error {
	h := &holder{p: p, name: o.Name, tokens: map[int]uint64{}}
	g, err := balance.Join(ctx, p.node, balance.Config{
		Group: o.Name, Workers: 2, Mode: balance.StrictIndex,
		OnAssign: func(_ context.Context, indices []int) { h.take(indices) },
		OnRevoke: func(_ context.Context, indices []int) { h.give(indices) },
	})
	if err != nil {
		return err
	}
	h.begin(g)
	wg.Go(func() {
		<-ctx.Done()
		if err := g.Leave(context.WithoutCancel(ctx)); err != nil {
			fmt.Fprintln(os.Stderr, "leave the group:", err)
		}
	})
	return nil
}

// A holder says which indices of a group a puppet has.
type holder struct {
	p    *puppet
	name string

	mu     sync.Mutex // guards the fields below
	g      *balance.Group
	early  []int // assigned before Join returned
	tokens map[int]uint64
}

func (h *holder) begin(g *balance.Group) {
	h.mu.Lock()
	h.g = g
	early := h.early
	h.mu.Unlock()
	h.take(early)
}

func (h *holder) take(indices []int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.g == nil {
		h.early = append(h.early, indices...)
		return
	}
	for _, i := range indices {
		if token, err := h.g.Token(i); err == nil { // otherwise it is gone again, and was never used
			h.tokens[i] = token
			h.p.say(puppetWord{Kind: "takes", Text: fmt.Sprintf("%s/%d", h.name, i), Number: token, Token: token, At: time.Now()})
		}
	}
}

func (h *holder) give(indices []int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, i := range indices {
		if token, ok := h.tokens[i]; ok {
			h.p.say(puppetWord{Kind: "gives", Text: fmt.Sprintf("%s/%d", h.name, i), Token: token, At: time.Now()})
			delete(h.tokens, i)
		}
	}
}

// traffic sends numbered messages to one peer. A number that was refused is used again: it
// was not sent. At the end it says how many were.
func (p *puppet) traffic(ctx context.Context, to fabric.PID) {
	n := uint64(1)
	for ctx.Err() == nil {
		m := &fabric.Message{To: to, ID: firstTraffic + n, Data: fmt.Appendf(nil, "traffic %d %d", p.node.Incarnation(), n), Mode: fabric.Reliable}
		if err := p.node.SendMsg(context.WithoutCancel(ctx), m); err == nil {
			n++
		}
		select {
		case <-ctx.Done():
		case <-time.After(10 * time.Millisecond):
		}
	}
	p.say(puppetWord{Kind: "sent", From: to, Number: n - 1})
}

// undeliverable says which messages of the traffic were reported, and whether they may have
// arrived all the same.
func (p *puppet) undeliverable(u fabric.Undeliverable) {
	if u.ID > firstTraffic {
		p.say(puppetWord{Kind: "lost", From: u.To, Number: u.ID - firstTraffic, Maybe: errors.Is(u.Err, fabric.ErrUnknownOutcome), Err: u.Err.Error()})
	}
}
