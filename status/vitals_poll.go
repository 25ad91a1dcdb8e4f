package status

import (
	"context"
	"slices"
	"sync"
)

// A vitalsPoller asks the members for their vitals while a watch goes on. The watch need not wait for the answers: a
// member that was killed gives none, and people want to see that at once. A poll is for one goroutine.
type vitalsPoller struct {
	*reader
	latest  *vitalsReplies      // the answers that came last; nil before the first
	pending chan *vitalsReplies // gets the answers to the question that is under way; nil if there is none
	wg      sync.WaitGroup
}

// vitalsReplies are what the members said when they were asked.
type vitalsReplies struct {
	byInc map[uint64]Member // by incarnation; members that did not answer have no Vitals, and may be Silent
	err   error
}

func repliesOf(f *Fabric, err error) *vitalsReplies {
	a := &vitalsReplies{map[uint64]Member{}, err}
	for _, m := range f.Members {
		a.byInc[m.Incarnation] = m
	}
	return a
}

// addLatest adds the known answers to a snapshot. Before there are any, it waits for them.
func (p *vitalsPoller) addLatest(ctx context.Context, f *Fabric) error {
	if p.latest == nil {
		p.latest = repliesOf(f, p.reader.addVitals(ctx, f))
		return p.latest.err
	}
	for i := range f.Members {
		m := &f.Members[i]
		said := p.latest.byInc[m.Incarnation]
		m.Vitals, m.Version, m.Silent = said.Vitals, said.Version, said.Silent
	}
	return p.latest.err
}

// pollNewMembers asks the members if one of them has not been asked yet. f may be nil.
func (p *vitalsPoller) pollNewMembers(ctx context.Context, f *Fabric) {
	if f != nil && slices.ContainsFunc(f.Members, func(m Member) bool { _, asked := p.latest.byInc[m.Incarnation]; return !asked }) {
		p.start(ctx, f)
	}
}

// start asks the members of f, unless a question is under way. f may be nil.
func (p *vitalsPoller) start(ctx context.Context, f *Fabric) {
	if p.cfg.Ask <= 0 || p.pending != nil || f == nil {
		return
	}
	asked := &Fabric{Members: slices.Clone(f.Members)}
	for i := range asked.Members {
		asked.Members[i].Vitals, asked.Members[i].Silent = nil, false
	}
	done := make(chan *vitalsReplies, 1) // capacity 1: the goroutine ends, read or not
	p.pending = done
	p.wg.Go(func() { done <- repliesOf(asked, p.reader.addVitals(ctx, asked)) })
}

// finish takes the answers to the question that was under way.
func (p *vitalsPoller) finish(a *vitalsReplies) { p.latest, p.pending = a, nil }
