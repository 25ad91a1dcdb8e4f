package election

import (
	"context"
	"errors"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// An Election is one node's part in the election of one name.
type Election struct {
	node  *fabric.Node
	host  *roster.Host
	cfg   Config
	key   string
	claim *lease.Claim
}

// A Leader describes the leader of an election, as the bucket has it. If PID is empty, nobody
// leads.
type Leader struct {
	PID         fabric.PID
	Incarnation uint64
	Term        uint64
	Token       uint64
	// Since is when the term began, by the leader's clock.
	Since time.Time
	// Priority is the leader's Config.Priority.
	Priority int
	// Suspected is true if the leader was not heard for four fifths of its lease. The leader may be
	// dead or suspended, or the observer may be cut off. Only Leaders reports it.
	Suspected bool
	// Successor is the process that the last leader handed over to, until that process leads.
	Successor fabric.PID
}

// resignCooldown is how long Lead does not campaign after it was asked to resign.
const resignCooldown = time.Second

// New returns node's part in the election cfg.Name. It does no I/O and starts
// nothing. On a passive node only Leader and Leaders work.
func New(node *fabric.Node, cfg Config) (*Election, error) {
	cfg, err := cfg.withDefaults(node.Lease())
	if err != nil {
		return nil, err
	}
	e := &Election{node: node, host: inside.Host(node), cfg: cfg, key: lease.KeyElection(cfg.Name)}
	e.claim = e.host.Session.Claim(e.key)
	return e, nil
}

// Campaign waits until this node leads and returns its term. ctx bounds the wait only. If a node
// campaigns several times for the same name, the campaigns win one after the other. The caller must
// call [Term.Resign] when it is done with the term. The claim of a term that is lost is given back
// automatically, after Config.Grace.
func (e *Election) Campaign(ctx context.Context) (*Term, error) {
	t, err := e.acquire(ctx, lease.Policy{})
	if err != nil {
		return nil, err
	}
	t.grant.ReleaseWhenLost()
	return t, nil
}

// Try is Campaign without waiting for the leader. The error wraps [ErrTaken] if any node leads, including this one,
// if another goroutine of this node is campaigning, or if the lease of the last leader has yet to run out.
// If the last leader has handed over to a process
// that does not lead yet, Try gives that process a second to take over, and only then leads itself.
//
// Try can take a whole lease, so give it a ctx that lasts longer. Try waits if the last leader has not resigned,
// and no member has noted its end lately: Try must then make sure that the leader is gone.
//
// For a tool that people start by hand, join with [fabric.Config].Guest. Then a kill leaves no warning about a member.
func (e *Election) Try(ctx context.Context) (*Term, error) {
	t, err := e.acquire(ctx, lease.Policy{Free: true})
	if errors.Is(err, ErrTaken) && e.host.Session.EndLapsed(ctx, e.key) {
		t, err = e.acquire(ctx, lease.Policy{Free: true})
	}
	if err != nil {
		return nil, err
	}
	t.grant.ReleaseWhenLost()
	return t, nil
}

// acquire campaigns by p. If p has a Delay, the longer one counts: that, or the one of this node's rank.
func (e *Election) acquire(ctx context.Context, p lease.Policy) (*Term, error) {
	p.Grace, p.Lasting, p.Priority = e.cfg.Grace, e.cfg.HoldOnSuspend, e.cfg.Priority
	p.Proof = e.cfg.Failover == Proof
	router, err := routerOf(e.node, e.host)
	if err != nil {
		return nil, e.publicError(err)
	}
	c, leave := router.joinCandidacy(ctx, e)
	defer leave()
	if e.cfg.Command != "" && p.Job == nil {
		p.Job = e.jobPolicy(nil).Job
	}
	var g *lease.Grant
	for {
		if g, err = e.claim.AcquireBy(ctx, c.policy(p, e.cfg)); err != nil {
			return nil, e.publicError(err)
		}
		if e.awaitGuestExpiry(ctx, g) == nil {
			break
		}
		_ = g.Release(ctx) // goes on in the background
		if ctx.Err() != nil {
			return nil, e.publicError(context.Cause(ctx))
		}
	}
	t := newTerm(e, router, g)
	e.cfg.Logger.Info("elected", "election", e.cfg.Name, "pid", e.node.PID(), "term", t.Number(), "rev", t.Token())
	return t, nil
}

// Lead campaigns and calls f while this node leads. The context of f ends with the term, and with
// ctx. f must not call the node's Leave, which waits for f.
//
// If f returns before the term has ended, Lead resigns and returns f's error. A suspended term
// (Config.HoldOnSuspend) has not ended. Lead also returns f's error if f itself has ended the term.
// If the term ended first, because it was lost or another process asked for it, Lead waits for f,
// discards its error, and campaigns again. The claim is given back only after f has returned, so f
// must stop when its context ends.
//
// When ctx ends before that, Lead returns the cause of ctx. When the node ends, Lead returns why it ended.
func (e *Election) Lead(ctx context.Context, f func(context.Context, *Term) error) error {
	return e.leadWithPolicy(ctx, lease.Policy{}, f)
}

func (e *Election) leadWithPolicy(ctx context.Context, p lease.Policy, f func(context.Context, *Term) error) error {
	defer e.host.Session.Enter()()
	for {
		t, err := e.acquire(ctx, p)
		if err != nil {
			return err
		}
		done, err := e.leadOneTerm(ctx, t, f)
		if done {
			return err
		}
	}
}

// leadOneTerm runs f for one term. It reports whether Lead is done.
func (e *Election) leadOneTerm(ctx context.Context, t *Term, f func(context.Context, *Term) error) (done bool, err error) {
	term, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(t.Context(), func() { cancel(context.Cause(t.Context())) })
	t.leadCtx = ctx
	err = t.callGuarded(term, f)
	stop()
	// Valid reads the clock, which may have ended the term before any timer did.
	cause := context.Cause(t.Context())
	held := ctx.Err() == nil && cause == nil && (e.cfg.HoldOnSuspend || t.Valid())
	asked, to := t.handoverRequest()
	cancel(nil)
	// The work has stopped. The claim is given back even if ctx has ended; that may take one lease at
	// most.
	release, cancelRelease := context.WithTimeout(context.WithoutCancel(ctx), e.node.Lease())
	defer cancelRelease()
	if releaseErr := t.Resign(release); releaseErr != nil {
		e.cfg.Logger.Warn("claim left to its lease", "election", e.cfg.Name, "err", releaseErr)
	}
	switch {
	case held:
		return true, err
	case ctx.Err() != nil:
		return true, context.Cause(ctx)
	case e.host.Session.Leaving().Err() != nil:
		return true, e.publicError(context.Cause(e.host.Session.Leaving()))
	case !asked && (errors.Is(cause, ErrResigned) || errors.Is(cause, ErrHandOver)):
		return true, err // f itself has ended the term
	case asked && to == "":
		e.awaitCooldown(ctx)
	}
	return false, nil
}

// callGuarded calls f. If f panics, do gives the term up, because the program may recover and go on.
func (t *Term) callGuarded(ctx context.Context, f func(context.Context, *Term) error) error {
	returned := false
	defer func() {
		if !returned {
			ended, cancel := context.WithCancel(context.WithoutCancel(ctx))
			cancel()
			_ = t.Resign(ended) // goes on in the background
		}
	}()
	err := f(ctx, t)
	returned = true
	return err
}

// awaitCooldown leaves the election to others for a while, after another process asked this one to
// resign.
func (e *Election) awaitCooldown(ctx context.Context) {
	timer := time.NewTimer(resignCooldown)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	case <-e.host.Session.Leaving().Done():
	}
}
