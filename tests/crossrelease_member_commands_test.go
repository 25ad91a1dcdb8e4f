//go:build unix

package tests

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
)

// memberCommands maps the name of each command to its implementation.
var memberCommands = map[string]func(context.Context, *controlledMember, memberCommand) (memberReport, error){
	"work": func(ctx context.Context, p *controlledMember, o memberCommand) (memberReport, error) {
		return p.startWorkload(ctx, o)
	},
	"send": func(ctx context.Context, p *controlledMember, o memberCommand) (w memberReport, err error) {
		return w, p.node.SendMsg(ctx, &fabric.Message{
			To: o.To, Topic: o.Name, Header: o.Header, Data: paddedPayload(o.Text, o.Size), Mode: o.Mode, Ack: o.Ack,
		})
	},
	"flush": func(ctx context.Context, p *controlledMember, _ memberCommand) (w memberReport, err error) {
		return w, p.node.Flush(ctx)
	},
	"request": func(ctx context.Context, p *controlledMember, o memberCommand) (memberReport, error) {
		return reportOfReply(p.node.Request(ctx, o.To, paddedPayload(o.Text, o.Size)))
	},
	"anycast": func(ctx context.Context, p *controlledMember, o memberCommand) (memberReport, error) {
		return reportOfReply(p.node.Anycast(ctx, o.Name, []byte(o.Text)))
	},
	"serve": func(ctx context.Context, p *controlledMember, o memberCommand) (w memberReport, err error) {
		go func() { // until the node leaves
			_ = p.node.Serve(context.WithoutCancel(ctx), o.Name, 1, func(_ context.Context, m *fabric.Message) ([]byte, error) {
				return []byte(string(p.node.PID()) + " serves " + string(m.Data)), nil
			})
		}()
		return w, nil
	},
	"topic": func(ctx context.Context, p *controlledMember, o memberCommand) (w memberReport, err error) {
		_, err = p.node.JoinTopic(ctx, o.Name)
		return w, err
	},
	"gather": func(ctx context.Context, p *controlledMember, o memberCommand) (w memberReport, err error) {
		for m, err := range p.node.Gather(ctx, fabric.Query{Topic: o.Name, Count: o.N}, []byte(o.Text)) {
			if err != nil {
				return w, err
			}
			w.List = append(w.List, string(m.Data))
		}
		slices.Sort(w.List)
		return w, nil
	},
	"stream": func(ctx context.Context, p *controlledMember, o memberCommand) (w memberReport, err error) {
		s, err := p.node.OpenStream(ctx, o.To, o.Name, int64(o.Size))
		if err != nil {
			return w, err
		}
		_, err = s.Write(paddedPayload(o.Text, o.Size))
		return w, errors.Join(err, s.Close())
	},
	"view": func(_ context.Context, p *controlledMember, _ memberCommand) (w memberReport, err error) {
		w.Incarnations = map[string]uint64{}
		for _, m := range p.node.View().Members {
			w.Incarnations[string(m.PID)] = m.Incarnation
		}
		return w, nil
	},
	"dead": func(ctx context.Context, p *controlledMember, _ memberCommand) (w memberReport, err error) {
		for d, err := range p.node.DeadLetters(ctx) {
			if err != nil {
				return w, err
			}
			w.List = append(w.List, fmt.Sprintf("%s to %s: %s: %s", d.Message.From, d.Message.To, d.Message.Data, d.Reason))
		}
		return w, nil
	},
	"campaign": func(ctx context.Context, p *controlledMember, o memberCommand) (w memberReport, err error) {
		e, err := election.New(p.node, election.Config{Name: o.Name})
		if err != nil {
			return w, err
		}
		term, err := e.Campaign(ctx)
		if err != nil {
			return w, err
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		p.terms[o.Name] = term
		return memberReport{Number: term.Number(), Token: term.Token()}, nil
	},
	"leader": func(ctx context.Context, p *controlledMember, o memberCommand) (w memberReport, err error) {
		e, err := election.New(p.node, election.Config{Name: o.Name})
		if err != nil {
			return w, err
		}
		l, err := e.Leader(ctx)
		return memberReport{From: l.PID, Token: l.Token}, err
	},
	"resign": func(ctx context.Context, p *controlledMember, o memberCommand) (w memberReport, err error) {
		return w, p.term(o.Name).Resign(ctx)
	},
	"keep": func(ctx context.Context, p *controlledMember, o memberCommand) (w memberReport, err error) {
		return w, p.term(o.Name).Put(ctx, o.Key, []byte(o.Text))
	},
	"recall": func(ctx context.Context, p *controlledMember, o memberCommand) (memberReport, error) {
		value, err := p.term(o.Name).Get(ctx, o.Key)
		return memberReport{Text: string(value)}, err
	},
	"group": func(ctx context.Context, p *controlledMember, o memberCommand) (w memberReport, err error) {
		g, err := balance.Join(ctx, p.node, balance.Config{
			Group: o.Name, Workers: cmp.Or(o.N, 1), Mode: balance.StrictIndex, OnRevoke: func(context.Context, []int) {},
		})
		if err != nil {
			return w, err
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		p.groups[o.Name] = g
		return w, nil
	},
	"held": func(_ context.Context, p *controlledMember, o memberCommand) (memberReport, error) {
		g, held := p.group(o.Name), map[int]uint64{}
		for i := range g.Share().Indices() {
			if token, err := g.Token(i); err == nil {
				held[i] = token
			}
		}
		return memberReport{Held: held, Number: uint64(g.Share().Total)}, nil
	},
	"write": func(ctx context.Context, p *controlledMember, o memberCommand) (w memberReport, err error) {
		return w, p.group(o.Name).Put(ctx, o.N, o.Key, []byte(o.Text))
	},
	"read": func(ctx context.Context, p *controlledMember, o memberCommand) (memberReport, error) {
		value, err := p.group(o.Name).Get(ctx, o.Key)
		return memberReport{Text: string(value)}, err
	},
}

func reportOfReply(m *fabric.Message, err error) (memberReport, error) {
	if err != nil {
		return memberReport{}, err
	}
	return memberReport{From: m.From, Text: payloadSummary(m.Data)}, nil
}

// term returns the last term that the member won. Its methods fail if the member never won one.
func (p *controlledMember) term(name string) *election.Term {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.terms[name]
}

func (p *controlledMember) group(name string) *balance.Group {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.groups[name]
}
