package status

import (
	"context"
	"slices"
	"sync"
)

// A poll asks the members for their vitals while a watch goes on. The watch need not wait for the answers: a
// member that was killed gives none, and people want to see that at once. A poll is for one goroutine.
type poll struct {
	*reader
	known   *answers      // the answers that came last; nil before the first
	answers chan *answers // gets the answers to the question that is under way; nil if there is none
	asking  sync.WaitGroup
}

// answers are what the members said when they were asked.
type answers struct {
	of  map[uint64]Member // by incarnation; members that did not answer have no Vitals, and may be Silent
	err error
}

func answersOf(f *Fabric, err error) *answers {
	a := &answers{map[uint64]Member{}, err}
	for _, m := range f.Members {
		a.of[m.Incarnation] = m
	}
	return a
}

// add adds the known answers to a snapshot. Before there are any, it waits for them.
func (p *poll) add(ctx context.Context, f *Fabric) error {
	if p.known == nil {
		p.known = answersOf(f, p.reader.ask(ctx, f))
		return p.known.err
	}
	for i := range f.Members {
		m := &f.Members[i]
		said := p.known.of[m.Incarnation]
		m.Vitals, m.Version, m.Silent = said.Vitals, said.Version, said.Silent
	}
	return p.known.err
}

// meet asks the members if one of them has not been asked yet. f may be nil.
func (p *poll) meet(ctx context.Context, f *Fabric) {
	if f != nil && slices.ContainsFunc(f.Members, func(m Member) bool { _, asked := p.known.of[m.Incarnation]; return !asked }) {
		p.ask(ctx, f)
	}
}

// ask asks the members of f, unless a question is under way. f may be nil.
func (p *poll) ask(ctx context.Context, f *Fabric) {
	if p.cfg.Ask <= 0 || p.answers != nil || f == nil {
		return
	}
	asked := &Fabric{Members: slices.Clone(f.Members)}
	for i := range asked.Members {
		asked.Members[i].Vitals, asked.Members[i].Silent = nil, false
	}
	done := make(chan *answers, 1) // capacity 1: the goroutine ends, read or not
	p.answers = done
	p.asking.Go(func() { done <- answersOf(asked, p.reader.ask(ctx, asked)) })
}

// take takes the answers to the question that was under way.
func (p *poll) take(a *answers) { p.known, p.answers = a, nil }
