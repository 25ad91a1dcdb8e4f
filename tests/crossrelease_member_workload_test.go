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

// A trafficFlow is a numbered series of a workload's messages.
type trafficFlow struct {
	name   string
	mode   fabric.Mode // zero for the default of the member's release
	baseID uint64      // is added to the number of a message to form its ID
}

var (
	reliableSends     = trafficFlow{name: "reliable", mode: fabric.Reliable, baseID: 3 << 60}
	defaultSends      = trafficFlow{name: "send", baseID: 2 << 60}
	defaultBroadcasts = trafficFlow{name: "broadcast", baseID: 1 << 60}
)

// startWorkload starts a typical load that runs until the member exits: it sends each trafficFlow
// to its peers, campaigns in an election and holds indices of a strict group. The member reports
// each term and index that it acquires or releases. It reports a release while no other member can
// have acquired it yet.
func (p *controlledMember) startWorkload(ctx context.Context, o memberCommand) (memberReport, error) {
	ctx, stop := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	p.mu.Lock()
	p.stopWorkload = func() { stop(); wg.Wait() }
	p.mu.Unlock()
	for _, to := range o.Peers {
		wg.Go(func() { p.sendTraffic(ctx, to, reliableSends) })
		wg.Go(func() { p.sendTraffic(ctx, to, defaultSends) })
	}
	wg.Go(func() { p.sendTraffic(ctx, fabric.Everyone, defaultBroadcasts) })
	e, err := election.New(p.node, election.Config{Name: o.Name})
	if err != nil {
		return memberReport{}, err
	}
	wg.Go(func() {
		for ctx.Err() == nil {
			err := e.Lead(ctx, func(ctx context.Context, term *election.Term) error {
				p.report(memberReport{Kind: "takes", Text: o.Name, Number: term.Number(), Token: term.Token(), At: time.Now()})
				<-ctx.Done()
				p.report(memberReport{Kind: "gives", Text: o.Name, Token: term.Token(), At: time.Now()})
				return nil
			})
			if err != nil && ctx.Err() == nil {
				fmt.Fprintln(os.Stderr, "lead:", err)
			}
		}
	})
	return memberReport{}, p.joinStrictGroup(ctx, o, &wg)
}

// joinStrictGroup joins the group, and leaves it when ctx is canceled.
func (p *controlledMember) joinStrictGroup(ctx context.Context, o memberCommand, wg *sync.WaitGroup) error {
	h := &indexReporter{p: p, name: o.Name, tokens: map[int]uint64{}}
	g, err := balance.Join(ctx, p.node, balance.Config{
		Group: o.Name, Workers: 2, Mode: balance.StrictIndex,
		OnAssign: func(_ context.Context, indices []int) { h.reportAssigned(indices) },
		OnRevoke: func(_ context.Context, indices []int) { h.reportRevoked(indices) },
	})
	if err != nil {
		return err
	}
	h.setGroup(g)
	wg.Go(func() {
		<-ctx.Done()
		if err := g.Leave(context.WithoutCancel(ctx)); err != nil {
			fmt.Fprintln(os.Stderr, "leave the group:", err)
		}
	})
	return nil
}

// An indexReporter reports the indices that a member acquires and releases.
type indexReporter struct {
	p    *controlledMember
	name string

	mu     sync.Mutex // guards the fields below
	g      *balance.Group
	early  []int // assigned before Join returned
	tokens map[int]uint64
}

func (h *indexReporter) setGroup(g *balance.Group) {
	h.mu.Lock()
	h.g = g
	early := h.early
	h.mu.Unlock()
	h.reportAssigned(early)
}

func (h *indexReporter) reportAssigned(indices []int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.g == nil {
		h.early = append(h.early, indices...)
		return
	}
	for _, i := range indices {
		if token, err := h.g.Token(i); err == nil { // otherwise it is gone again, and was never used
			h.tokens[i] = token
			h.p.report(memberReport{Kind: "takes", Text: fmt.Sprintf("%s/%d", h.name, i), Number: token, Token: token, At: time.Now()})
		}
	}
}

func (h *indexReporter) reportRevoked(indices []int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, i := range indices {
		if token, ok := h.tokens[i]; ok {
			h.p.report(memberReport{Kind: "gives", Text: fmt.Sprintf("%s/%d", h.name, i), Token: token, At: time.Now()})
			delete(h.tokens, i)
		}
	}
}

// sendTraffic sends numbered messages to one peer, and finally reports how many it sent. It reuses the
// number of a refused message, because that message was not sent.
func (p *controlledMember) sendTraffic(ctx context.Context, to fabric.PID, flow trafficFlow) {
	n := uint64(1)
	for ctx.Err() == nil {
		data := fmt.Appendf(nil, "traffic %d %s %d", p.node.Incarnation(), flow.name, n)
		m := &fabric.Message{To: to, ID: flow.baseID + n, Data: data, Mode: flow.mode}
		if err := p.node.SendMsg(context.WithoutCancel(ctx), m); err == nil {
			n++
		}
		select {
		case <-ctx.Done():
		case <-time.After(10 * time.Millisecond):
		}
	}
	p.report(memberReport{Kind: "sent", Text: flow.name, From: to, Number: n - 1})
}

// reportUndeliverable reports a workload message that could not be delivered, and whether it may have
// arrived anyway.
func (p *controlledMember) reportUndeliverable(u fabric.Undeliverable) {
	for _, flow := range []trafficFlow{reliableSends, defaultSends, defaultBroadcasts} { // by falling baseID
		if u.ID > flow.baseID {
			p.report(memberReport{
				Kind: "lost", Text: flow.name, From: u.To, Number: u.ID - flow.baseID,
				OutcomeUnknown: errors.Is(u.Err, fabric.ErrUnknownOutcome), Err: u.Err.Error(),
			})
			return
		}
	}
}
