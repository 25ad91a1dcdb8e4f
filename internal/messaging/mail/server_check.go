package mail

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/nats/conn"
)

// A serverCheck keeps a node's mail from an unrelated fabric of the same name, to which an
// advertised address can lead. That fabric would confirm messages which no receiver ever gets, and
// deliver its own.
//
// After a reconnect to such an address without TLS, the node must first recognize its own streams
// there. Any other connection passes without a request, and so does the first one, which defines
// the node's fabric.
type serverCheck struct {
	nc *nats.Conn
	// recognize returns nil if the server has the node's own fabric. It is nil if the check is off.
	recognize func(context.Context) error

	sem      chan struct{} // held during recognize, so that concurrent sends share its requests
	passedAt atomic.Uint64 // the number of reconnects of the last connection that has passed
}

func newServerCheck(s *Store) *serverCheck {
	c := &serverCheck{nc: s.nc, sem: make(chan struct{}, 1)}
	if s.cfg.Bucket != nil && conn.MayLearnAddresses(s.nc) {
		c.recognize = s.recognizeFabric
		c.passedAt.Store(s.nc.Stats().Reconnects)
	}
	return c
}

// hasPassed reports whether the latest connection has passed, even if it has broken since. It makes
// no request.
func (c *serverCheck) hasPassed() bool {
	if c.recognize == nil {
		return true
	}
	reconnects := c.nc.Stats().Reconnects
	if reconnects == c.passedAt.Load() {
		return true
	}
	return !conn.IsAtLearnedAddress(c.nc) && c.pass(reconnects)
}

// lastPassed identifies the last connection that has passed.
func (c *serverCheck) lastPassed() uint64 { return c.passedAt.Load() }

// hasPassedSince reports whether all connections since first, a result of lastPassed, are known to
// have passed. Otherwise a reply that has arrived meanwhile may be from an unrelated server.
func (c *serverCheck) hasPassedSince(first uint64) bool {
	return c.hasPassed() && c.lastPassed() <= first+1
}

// maySend reports whether a request would go to a server that has passed. During a reconnect it
// would not, because nats.go may buffer it for the next server.
func (c *serverCheck) maySend() bool {
	return c.recognize == nil || c.nc.IsConnected() && c.hasPassed()
}

// pass lets the connection with that number of reconnects pass, unless it has ended.
func (c *serverCheck) pass(reconnects uint64) bool {
	if !c.nc.IsConnected() || c.nc.Stats().Reconnects != reconnects {
		return false
	}
	c.passedAt.Store(reconnects)
	return true
}

// verify returns nil if maySend is true, and asks the server if necessary. Its errors are
// temporary, unless the connection is closed.
func (c *serverCheck) verify(ctx context.Context) error {
	if c.maySend() {
		return nil
	}
	select {
	case c.sem <- struct{}{}:
		defer func() { <-c.sem }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}

	reconnects := c.nc.Stats().Reconnects
	switch {
	case c.nc.IsClosed():
		return nats.ErrConnectionClosed
	case !c.nc.IsConnected():
		return nats.ErrConnectionReconnecting
	case c.hasPassed():
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if err := c.recognize(ctx); err != nil {
		// The cause is not wrapped, because a refusal of an unrelated server is not final.
		return fmt.Errorf("check the server: %v", err)
	}
	if !c.pass(reconnects) {
		return nats.ErrConnectionReconnecting
	}
	return nil
}

// recognizeFabric returns nil if the server has the mail stream or the bucket that the node knows.
// Either is enough, because a repair can replace each of them, and a passive node never learns of a
// new bucket.
func (s *Store) recognizeFabric(ctx context.Context) error {
	if known, err := s.mailStream(); err == nil {
		found, err := s.js.Stream(ctx, s.mailName())
		if err == nil && found.CachedInfo().Created.Equal(known.CachedInfo().Created) {
			return nil
		}
	}
	return s.cfg.Bucket.CheckOwn(ctx)
}
