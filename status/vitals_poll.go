package status

import (
	"context"
	"slices"
	"sync"
)

// A vitalsPoller requests the members' vitals in the background during a watch. Snapshots use the latest
// replies and do not wait for new ones, because a crashed member never replies, and its failure should be
// shown at once. It is not safe for concurrent use.
type vitalsPoller struct {
	*reader
	latest  *vitalsReplies      // nil before the first request has completed
	pending chan *vitalsReplies // delivers the result of the request in flight; nil if there is none
	wg      sync.WaitGroup
}

// vitalsReplies is the result of one request.
type vitalsReplies struct {
	byInc map[uint64]Member // members that did not reply have no Vitals, and may be Silent
	err   error
}

func repliesOf(f *Fabric, err error) *vitalsReplies {
	a := &vitalsReplies{map[uint64]Member{}, err}
	for _, m := range f.Members {
		a.byInc[m.Incarnation] = m
	}
	return a
}

// addLatest adds the latest vitals to f. On the first call it requests them and waits.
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

// pollNewMembers starts a request if f has a member that the latest one did not cover. f may be nil.
func (p *vitalsPoller) pollNewMembers(ctx context.Context, f *Fabric) {
	if f != nil && slices.ContainsFunc(f.Members, func(m Member) bool { _, asked := p.latest.byInc[m.Incarnation]; return !asked }) {
		p.start(ctx, f)
	}
}

// start requests the vitals of f's members, unless a request is in flight. f may be nil.
func (p *vitalsPoller) start(ctx context.Context, f *Fabric) {
	if p.cfg.Ask <= 0 || p.pending != nil || f == nil {
		return
	}
	asked := &Fabric{Members: slices.Clone(f.Members)}
	for i := range asked.Members {
		asked.Members[i].Vitals, asked.Members[i].Silent = nil, false
	}
	done := make(chan *vitalsReplies, 1) // capacity 1, so that the goroutine exits even if nobody receives
	p.pending = done
	p.wg.Go(func() { done <- repliesOf(asked, p.reader.addVitals(ctx, asked)) })
}

// finish stores the result of the request that was in flight.
func (p *vitalsPoller) finish(a *vitalsReplies) { p.latest, p.pending = a, nil }
