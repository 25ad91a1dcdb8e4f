package outage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// An Effect says what a call may have done although it has failed.
type Effect int

const (
	// NoEffect is for a call that only reads, or that undoes what it has written.
	NoEffect Effect = iota
	// EffectIfSent is for a write that has done nothing if the connection was down all the time.
	EffectIfSent
	// PossibleEffect is for a write that continues in the background, or that has been sent.
	PossibleEffect
	// EarlierEffect is for a call that only waits, after it has sent a message or run a function.
	EarlierEffect
)

// A Call is one public call in progress. Its zero value leaves errors unchanged.
type Call struct {
	ctx     context.Context
	effect  Effect
	monitor *Monitor   // nil if the call has no node
	nc      *nats.Conn // nil after Begin

	beganLate  bool   // ctx had ended before the call, which would thus fail without an outage too
	reconnects uint64 // with EffectIfSent, at the start of the call
}

// Begin starts a call of the node. m may be nil. Use it as
//
//	defer monitor.Begin(ctx, outage.NoEffect).Explain(&err)
func (m *Monitor) Begin(ctx context.Context, effect Effect) Call {
	if m == nil {
		return Call{}
	}

	c := Call{ctx: ctx, effect: effect, monitor: m, beganLate: ctx.Err() != nil}
	if effect == EffectIfSent {
		var offline bool
		c.reconnects, offline = m.cannotSend()
		if !offline {
			c.effect = PossibleEffect
		}
	}
	return c
}

// BeginOn is Begin for a call on a connection that need not be the node's. m is nil if the call has
// no node.
func (m *Monitor) BeginOn(ctx context.Context, nc *nats.Conn, effect Effect) Call {
	return Call{ctx: ctx, effect: effect, monitor: m, nc: nc, beganLate: ctx.Err() != nil}
}

// ExplainSent is Explain for a call that has sent a message. It needs no Begin, so that a call that
// succeeds pays nothing.
func (m *Monitor) ExplainSent(ctx context.Context, err error) error {
	if m != nil {
		Call{ctx: ctx, effect: EarlierEffect, monitor: m}.Explain(&err)
	}
	return err
}

// ExplainLeave is Explain for the node's own Leave. Its error must not match errdefs.ErrClosed,
// which programs ignore at shutdown.
func (m *Monitor) ExplainLeave(ctx context.Context, err error) error {
	c := Call{ctx: ctx, effect: PossibleEffect, monitor: m}
	c.explainOutage(&err)
	return c.explainInterruption(err)
}

// ExplainWrite is Explain for a write that has no node, and opens a connection of its own.
func ExplainWrite(ctx context.Context, err error) error {
	return Call{ctx: ctx, effect: PossibleEffect}.explainInterruption(err)
}

// Explain adds to *err that NATS is unreachable, that the node has left or that the call was
// interrupted, if it has failed for one of these reasons. Whatever the error matched before, it
// still matches.
func (c Call) Explain(err *error) {
	if *err == nil || c.ctx == nil {
		return
	}

	if !c.beganLate {
		c.explainOutage(err)
	}
	*err = c.monitor.ExplainClosed(c.ctx, *err)
	*err = c.explainInterruption(*err)
}

// ExplainClosed makes err match errdefs.ErrClosed if a call under ctx has failed because the node
// has left. It is the part of Explain for calls that continue through an outage. m may be nil.
//
// A node that is leaving still serves the work that it waits for, so only a refusal by its session
// counts then. Once the node has closed, the layers below fail in too many ways to list, so every
// error counts, except one that shows only the end of the caller's context.
func (m *Monitor) ExplainClosed(ctx context.Context, err error) error {
	if m == nil || err == nil {
		return err
	}

	contextEnded := ctx.Err() != nil && (errors.Is(err, ctx.Err()) || errors.Is(err, context.Cause(ctx)))
	onlyContextEnded := contextEnded && !errors.Is(err, nats.ErrConnectionClosed)
	closed := errors.Is(err, lease.ErrLeft) || m.closed.Load() && !onlyContextEnded

	// A node that ends by itself cancels the context of UntilNodeEnds before it closes, and a layer
	// below may return that context's error instead of its cause.
	if !closed && errors.Is(err, context.Canceled) && ctx.Err() == nil && m.node.Err() != nil {
		closed = true
		if cause := context.Cause(m.node); !errors.Is(err, cause) {
			err = fmt.Errorf("%w: %w", err, cause)
		}
	}
	if !closed || errors.Is(err, errdefs.ErrClosed) {
		return err
	}
	return &closedError{err}
}

// explainOutage wraps *err in an [*Error] if the call has failed because NATS is unreachable. If
// callers may compare the error with ==, it logs the cause instead. It also wraps the error of a
// read for which JetStream had no leader, so that the same retry loop covers that.
func (c Call) explainOutage(err *error) {
	if step, ok := errors.AsType[*Error](*err); ok {
		// A nested call has failed, and an earlier step may have had an effect. But the cause of the
		// context is the error of some other call, as with errgroup, and must not be changed.
		if !errors.Is(context.Cause(c.ctx), step) && !c.hadNoEffect() {
			step.noEffect = false
		}
		return
	}

	explained := errors.Is(*err, errdefs.ErrDisconnected) && !strings.Contains((*err).Error(), nats.ErrReconnectBufExceeded.Error())
	if explained {
		return
	}
	if !c.failedInOutage(*err) {
		if c.effect == NoEffect && kv.IsNoLeader(*err) && !c.isSentinel(*err) {
			*err = &Error{Err: *err, noEffect: true, leaderless: true}
		}
		return
	}

	if !c.isSentinel(*err) {
		*err = &Error{Err: *err, noEffect: c.hadNoEffect()}
	} else if c.monitor != nil {
		c.monitor.log.Warn("a call has failed because "+unreachable+advice, slog.Any("err", *err))
	}
}

func (c Call) hadNoEffect() bool {
	if c.effect == EffectIfSent && c.nc == nil {
		reconnects, offline := c.monitor.cannotSend()
		return offline && reconnects == c.reconnects
	}
	return c.effect == NoEffect
}

// The errors of nats.go that prove an outage, and the errors that an outage would explain.
var (
	connectionErrors = []error{nats.ErrReconnectBufExceeded, nats.ErrDisconnected, nats.ErrConnectionReconnecting}
	timeoutErrors    = []error{context.DeadlineExceeded, nats.ErrTimeout, kv.ErrUnknown}
)

func (c Call) failedInOutage(err error) bool {
	is := func(target error) bool { return errors.Is(err, target) }
	expired := errors.Is(c.ctx.Err(), context.DeadlineExceeded) && is(context.Cause(c.ctx))
	switch {
	case slices.ContainsFunc(connectionErrors, is):
		return true
	case !expired && !slices.ContainsFunc(timeoutErrors, is):
		return false
	case c.nc != nil:
		return c.nc.IsReconnecting()
	}
	return c.monitor.isDown()
}

// isSentinel reports whether err itself is a value that the caller knows.
func (c Call) isSentinel(err error) bool {
	isCause := errors.Is(context.Cause(c.ctx), err) || errors.Is(c.ctx.Err(), err)
	return isCause || slices.Contains(connectionErrors, err) || slices.Contains(timeoutErrors, err)
}
