package election

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/faultlog"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/outage"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/coordination/work"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// An Election is one node's handle on the election with one name.
type Election struct {
	node  *fabric.Node
	host  *roster.Host
	cfg   Config
	key   string
	claim *lease.Claim

	// faultLog is cfg.Logger at a limited rate, for faults that all elections may have at once.
	faultLog *slog.Logger

	outageResumes resumeLimit
}

// A Leader describes the leader of an election, as stored in the bucket. If PID is empty, the election has
// no leader.
type Leader struct {
	PID         fabric.PID
	Incarnation uint64
	Term        uint64
	Token       uint64
	// Since is when the term began, by the leader's clock.
	Since time.Time
	// Priority is the leader's Config.Priority.
	Priority int
	// Suspected is true if the leader has not renewed its lease for four fifths of the lease. It may have
	// crashed or be suspended, or the observer may be disconnected. Only [Election.Leaders] sets it.
	Suspected bool
	// Successor is the process that the last leader handed over to, until that process leads.
	Successor fabric.PID
}

// resignCooldown is how long Lead waits before it campaigns again after a request to resign, so that others
// can win.
const resignCooldown = time.Second

// New returns node's handle on the election cfg.Name. It does no I/O and starts no goroutine. A passive
// node can observe an election and send requests to its leader, but cannot lead.
func New(node *fabric.Node, cfg Config) (*Election, error) {
	host := inside.Host(node)
	cfg.Logger = cmp.Or(cfg.Logger, host.Logger)
	cfg, err := cfg.withDefaults(node.Lease())
	if err != nil {
		return nil, err
	}
	e := &Election{node: node, host: host, cfg: cfg, key: bucketkey.Election(cfg.Name)}
	e.claim = e.host.Session.Claim(e.key)
	e.faultLog = faultThrottleOf(node).Logger(cfg.Logger)
	return e, nil
}

// faultThrottleOf returns the throttle that all elections of a node share, because one outage makes
// all of them fail.
func faultThrottleOf(node *fabric.Node) *faultlog.Throttle {
	shared, _ := inside.Host(node).Session.Shared("election fault log", func() (*faultlog.Throttle, error) {
		throttle := new(faultlog.Throttle)
		context.AfterFunc(node.Context(), throttle.Flush)
		return throttle, nil
	})
	return shared
}

// Campaign waits until this node leads and returns its term. It is low-level: the caller must call
// [Term.Resign] when its work has stopped, which [Election.Lead] does automatically. If the term is lost,
// its claim is released automatically after Config.Grace.
//
// ctx limits only the wait, not the term. If a node campaigns several times for the same name, the
// campaigns win one after the other.
func (e *Election) Campaign(ctx context.Context) (_ *Term, err error) {
	defer e.host.Outage.Begin(ctx, outage.NoEffect).Explain(&err)

	t, err := e.acquire(ctx, lease.Policy{})
	if err != nil {
		return nil, err
	}
	t.releaseWhenLost()
	return t, nil
}

// Try is like [Election.Campaign], but does not wait for a leader to go. The error wraps [ErrTaken] if any
// node leads, including this one, if another goroutine of this node is campaigning, or if the last leader's
// lease has not expired yet. If the last leader has handed over to a process that does not lead yet, Try
// gives that process a second to take over.
//
// Give Try a ctx that lasts longer than a lease. If the last leader did not resign and no member
// has recorded its crash recently, Try has to watch that leader for a whole lease to make sure that
// the leader is gone.
//
// For a tool that people start by hand, join with [fabric.Config].Guest, so that killing the tool
// leaves no warning about a failed member.
func (e *Election) Try(ctx context.Context) (_ *Term, err error) {
	defer e.host.Outage.Begin(ctx, outage.NoEffect).Explain(&err)

	t, err := e.acquire(ctx, lease.Policy{NoWait: true})
	if errors.Is(err, ErrTaken) && e.host.Session.EndLapsed(ctx, e.key) {
		t, err = e.acquire(ctx, lease.Policy{NoWait: true})
	}
	if err != nil {
		return nil, err
	}
	t.releaseWhenLost()
	return t, nil
}

// acquire campaigns with the policy p. If p has a Delay, the longer of that and the delay of this node's
// rank applies.
func (e *Election) acquire(ctx context.Context, p lease.Policy) (*Term, error) {
	p.Grace = e.cfg.Grace
	p.Lasting = e.cfg.HoldOnSuspend
	p.Priority = e.cfg.Priority
	p.WatchExit = e.cfg.Failover == Proof
	router, err := routerOf(e.node, e.host)
	if err != nil {
		return nil, e.publicError(err)
	}
	c, leave := router.joinCandidacy(ctx, e)
	defer leave()
	if e.cfg.Command != "" && p.Job == nil {
		p.Job = e.jobLeasePolicy(nil).Job
	}
	p.Service = e.cfg.Service && p.Job == nil
	var g *lease.Grant
	for {
		if g, err = e.claim.AcquireBy(ctx, c.policy(p, e.cfg)); err != nil {
			return nil, e.publicError(err)
		}
		if e.awaitGuestExpiry(ctx, g) == nil {
			break
		}
		_ = g.Release(ctx) // continues in the background
		if ctx.Err() != nil {
			return nil, e.publicError(context.Cause(ctx))
		}
	}
	t := newTerm(e, router, g)
	e.cfg.Logger.Info("elected", "election", e.cfg.Name, "pid", e.node.PID(), "term", t.Number(), "fencing_token", t.Token())
	return t, nil
}

// Lead campaigns, and calls f whenever this node leads. The context of f is canceled when the term
// ends or ctx is done. f must return then, because the claim is released only after f has returned.
// f may finish what it has begun under [fabric.Held], which ends when the claim cannot be kept any
// longer. f must not call the node's Leave, which waits for f.
//
// If f returns while the term holds or is suspended (Config.HoldOnSuspend), or if f has ended the
// term itself, Lead resigns and returns f's error. If the term was lost or another process asked
// for a handover, Lead waits for f, logs f's error, and campaigns again. An error that f returns
// before its context is canceled is logged and stored as the term's failure: see [Term.Fail]. This
// node is no longer a candidate once Lead has returned. With Config.Restart, no result of f ends
// Lead: it campaigns again after a backoff.
//
// If f fails during a suspension, Lead first waits up to a lease to learn whether the term was
// lost, because a later leader may have caused the failure.
//
// If ctx is done first, Lead returns the cause of ctx. If the node is closed, Lead returns the
// reason. Before it returns, Lead waits up to a lease for the release of the claim, even after ctx
// has ended, unless NATS is unreachable then. If Lead stops waiting, the node releases the claim in
// the background.
func (e *Election) Lead(ctx context.Context, f func(context.Context, *Term) error) error {
	reported := func(ctx context.Context, t *Term) error {
		err := f(ctx, t)
		t.reportResult(ctx, err)
		return err
	}
	if e.cfg.Restart {
		return e.leadRepeatedly(ctx, reported)
	}
	return e.leadWithPolicy(ctx, lease.Policy{}, reported)
}

// errReturnedEarly is the failure of a service whose function has returned nil.
var errReturnedEarly = errors.New("the function returned within a minute, although a service should keep running")

// reportResult records or logs the error that the function of Lead has returned. If the function had been told to
// finish, its error does not mark the term as failed, because it probably only says how the work was interrupted.
func (t *Term) reportResult(ctx context.Context, err error) {
	unasked := ctx.Err() == nil && t.Valid()
	if !unasked && !t.grant.Released() {
		t.e.claim.MarkInterrupted()
	}
	if err == nil && unasked && t.e.cfg.Service && !t.grant.Stable() && !t.grant.Failed() {
		t.Fail(errReturnedEarly)
	}

	if err == nil || errors.Is(err, fabric.ErrDraining) {
		return
	}
	switch cause := cmp.Or(context.Cause(ctx), context.Cause(t.ctx)); {
	case cause == nil && (t.e.cfg.HoldOnSuspend || t.Valid()):
		t.Fail(err)
	case !errors.Is(err, cause) && !errors.Is(err, context.Canceled) && !errors.Is(err, ctx.Err()):
		t.e.faultLog.Warn("the leader's work failed while it was stopping", "election", t.e.cfg.Name, "pid", t.e.node.PID(), "term", t.Number(), "err", err)
	}
}

func (e *Election) leadWithPolicy(ctx context.Context, p lease.Policy, f func(context.Context, *Term) error) error {
	defer e.host.Session.Enter()()
	for effect := outage.NoEffect; ; effect = outage.EarlierEffect { // once f has run
		call := e.host.Outage.Begin(ctx, effect)
		t, err := e.acquire(ctx, p)
		if err != nil {
			call.Explain(&err)
			return err
		}
		done, err := e.leadOneTerm(ctx, t, f)
		if done {
			return err
		}
	}
}

// leadOneTerm runs f for the term t and then resigns. It reports whether Lead should return.
func (e *Election) leadOneTerm(ctx context.Context, t *Term, f func(context.Context, *Term) error) (done bool, err error) {
	t.leadCtx = ctx
	defer context.AfterFunc(ctx, t.timer.ExpectFinish)()
	err = work.Run(e.host.Work.Own(ctx), t.Context(), func(ctx context.Context) error { return t.callGuarded(ctx, f) })
	cause := context.Cause(t.Context())
	canceled := ctx.Err() != nil || cause != nil
	// Valid checks the clock, so it notices an expired lease even if no timer has fired yet. With
	// HoldOnSuspend, that only suspends the term.
	held := !canceled && (e.cfg.HoldOnSuspend || t.Valid())
	if held && err != nil && !t.Valid() {
		// The work may have failed because a later leader has fenced it.
		held = !t.confirmLoss(ctx)
	}

	asked, to := t.handoverRequest()
	t.resignAfterWork(ctx)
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
		e.awaitCooldown(ctx, resignCooldown)
	}
	return false, nil
}

// confirmLoss waits until a suspended term has resumed or ended, and reports whether it was lost.
// It reports false if NATS does not tell within a lease.
func (t *Term) confirmLoss(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, t.e.node.Lease())
	defer cancel()
	return errors.Is(t.Confirm(ctx), ErrLost)
}

// resignAfterWork releases the claim even if ctx is done, because the work has stopped. It waits for at
// most a lease, after which the claim would expire anyway, and not once ctx is done and NATS is
// unreachable. The release then continues in the background.
func (t *Term) resignAfterWork(ctx context.Context) {
	ctx, stop := t.e.host.Outage.ExtendWhileConnected(ctx)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, t.e.node.Lease())
	defer cancel()

	if err := t.Resign(ctx); err != nil {
		t.e.faultLog.Warn("cannot release the leadership, so the next leader may have to wait for the lease to expire", "election", t.e.cfg.Name, "err", err)
	}
}

// errPanicked is the failure of a term whose function did not return.
var errPanicked = errors.New("panic")

// callGuarded calls f, and resigns if f panics. The program may recover and keep renewing its lease, and
// then nobody else could ever lead.
func (t *Term) callGuarded(ctx context.Context, f func(context.Context, *Term) error) error {
	returned := false
	defer func() {
		if !returned {
			t.grant.Fail(errPanicked)
			ended, cancel := context.WithCancel(context.WithoutCancel(ctx))
			cancel()
			_ = t.Resign(ended) // continues in the background
		}
	}()
	err := f(ctx, t)
	returned = true
	return err
}

// awaitCooldown waits for delay, or until ctx is done or the node leaves.
func (e *Election) awaitCooldown(ctx context.Context, delay time.Duration) {
	timer := time.NewTimer(delay)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	case <-e.host.Session.Leaving().Done():
	}
}
