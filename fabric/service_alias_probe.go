package fabric

import (
	"context"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/messaging/call"
	"github.com/natsfabric/natsfabric/internal/messaging/publish"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

const (
	// aliasPingInterval is the time from the result of a ping to the next one, while there are calls.
	aliasPingInterval = time.Second
	aliasPingTimeout  = time.Second
	// aliasSettleTime is how long after a change of the version a ping without a subscriber is
	// retried, because the replicas may get the view later than the caller.
	aliasSettleTime = 250 * time.Millisecond
)

// A pingResult is the outcome of a ping to an alias.
type pingResult uint8

const (
	pingNotSent pingResult = iota
	pingAnswered
	pingBounced
	pingTimedOut
	pingDenied
	pingRejected // the replica knows that the alias is not needed
)

// An aliasProbe finds out whether a replica subscribes to one alias. The requests themselves cannot
// show that: a wildcard subscriber, such as a tap, suppresses the server's "no responders", and a
// request that has timed out must not be sent again.
type aliasProbe struct {
	node   *Node
	period *aliasPeriod
	dest   *publish.Dest

	mu       sync.Mutex // guards the fields below
	result   pingResult
	resultAt time.Time
	pinging  chan struct{} // closed when the ping in flight has its result; nil if there is none
}

// aliasOf returns the alias of a service if a replica has recently answered there, or else nil.
func (n *Node) aliasOf(ctx context.Context, service string) *publish.Dest {
	period, _ := n.currentAliases()
	if period.version == "" || !n.aliasesNeeded() {
		return nil
	}

	stored, ok := period.probes.Load(service)
	if !ok {
		dest := n.transport.out.ToServiceAlias(service, period.version)
		stored, _ = period.probes.LoadOrStore(service, &aliasProbe{node: n, period: period, dest: dest})
	}
	if probe := stored.(*aliasProbe); probe.confirm(ctx) {
		return probe.dest
	}
	return nil
}

// confirm reports whether the alias is in service. Without a recent result it waits for a ping, but
// leaves the request at least three quarters of its time.
func (p *aliasProbe) confirm(ctx context.Context) bool {
	answered, pending := p.recentResult()
	if pending == nil {
		return answered
	}

	limit := aliasPingTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/4)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	select {
	case <-pending:
	case <-ctx.Done():
		return false
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	return p.result == pingAnswered
}

// recentResult starts a ping if one is due. It returns the last result or, if that is too old, a
// channel to wait on. After a timeout nobody waits, since the next ping will probably time out too.
func (p *aliasProbe) recentResult() (answered bool, pending <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	age := time.Since(p.resultAt)
	final := p.result == pingDenied || p.result == pingRejected
	due := p.result == pingNotSent || age >= aliasPingInterval && !final
	if due && p.pinging == nil && p.node.transport.scope.Go(p.refresh) {
		p.pinging = make(chan struct{})
	}

	outdated := p.result == pingNotSent || age >= aliasPingInterval+aliasPingTimeout
	if outdated && p.result != pingTimedOut {
		return false, p.pinging
	}
	return p.result == pingAnswered, nil
}

// refresh pings the alias, and stores the result.
func (p *aliasProbe) refresh() {
	ctx := p.node.transport.scope.Ctx
	settling := func() bool { return !p.period.initial && time.Since(p.period.began) < aliasSettleTime }
	result := p.ping(ctx)
	for delay := 5 * time.Millisecond; result == pingBounced && settling(); delay *= 2 {
		pause.For(ctx, delay)
		result = p.ping(ctx)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.result = result
	p.resultAt = time.Now()
	close(p.pinging)
	p.pinging = nil
}

// ping bypasses outbound, so that it takes no message ID and is not counted in Stats.
func (p *aliasProbe) ping(ctx context.Context) pingResult {
	tp := p.node.transport
	calls := tp.outcomes.calls
	if !tp.nc.IsConnected() {
		return pingNotSent
	}

	c := calls.Open(1, p.dest.PID, p.dest.Service)
	if tp.out.Post(p.dest, &publish.Outgoing{Kind: wire.KindRequest, ID: c.ID, Type: wire.TypeAliasPing, Secret: c.Secret}) != nil {
		calls.Remove(c)
		return pingNotSent
	}

	ctx, cancel := context.WithTimeout(ctx, aliasPingTimeout)
	defer cancel()
	reply, _ := calls.Await(ctx, c, DefaultRequestTimeout) // reply is zero after a timeout
	switch {
	case reply.Kind == wire.KindAck:
		return pingAnswered
	case reply.Kind == wire.KindFull:
		return pingRejected
	case reply.Err == call.ErrBounced:
		return pingBounced
	case p.node.conn.RequestDenied(p.dest.Subject) != nil:
		return pingDenied
	}
	return pingTimedOut
}
