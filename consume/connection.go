package consume

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/pause"
)

// retryUnavailable calls f until it succeeds, fails for a reason that waiting does not fix, or ctx ends. JetStream is
// unavailable for some seconds whenever its servers elect a leader.
func (c *Consumer) retryUnavailable(ctx context.Context, f func(context.Context) error) error {
	for attempt := 0; ; attempt++ {
		err := f(ctx)
		if err == nil || !c.isUnavailable(err) {
			return err
		}
		if ctx.Err() == nil && attempt%10 == 0 {
			c.cfg.Logger.Warn("JetStream is unavailable, perhaps because its servers elect a leader; retrying", "stream", c.cfg.Stream, "err", err)
		}
		if pause.For(ctx, pause.Exponential(minIOBackoff, maxIOBackoff, attempt)) != nil {
			return fmt.Errorf("%w while JetStream was unavailable: %w", context.Cause(ctx), err)
		}
	}
}

// isUnavailable reports whether err says that JetStream has not replied, or has no leader.
func (c *Consumer) isUnavailable(err error) bool {
	const codeNoLeader, codeStreamOffline = 10008, 10118
	if e, ok := errors.AsType[*jetstream.APIError](err); ok {
		return e.ErrorCode == codeNoLeader || e.ErrorCode == codeStreamOffline
	}
	if errors.Is(err, kv.ErrPermission) || errors.Is(err, kv.ErrUnwritable) || c.js.Conn().IsClosed() {
		return false
	}
	for _, name := range []string{c.cfg.Stream, c.cfg.Output.Stream, c.cfg.DeadLetter} {
		if name != "" && (streamClient{c.node, c.js, name}).refusedSubject() != "" { // a refused request only times out
			return false
		}
	}
	for _, temporary := range []error{context.DeadlineExceeded, nats.ErrTimeout, nats.ErrNoResponders, nats.ErrReconnectBufExceeded,
		errStaleRead, errDisconnected, errNoHeartbeat, kv.ErrUnknown, kv.ErrBusy} {
		if errors.Is(err, temporary) {
			return true
		}
	}
	return c.bucket.TroubleOf(requestsKey(c.cfg.Group), err) == kv.Unserved
}

// watchConnection ends the consumer if its stream connection is closed. nats.go does not reconnect after a protocol
// error, so the member would keep its partitions and handle nothing.
func (c *Consumer) watchConnection() {
	nc := c.js.Conn()
	closed := nc.StatusChanged(nats.CLOSED)
	defer nc.RemoveStatusListener(closed)
	if !nc.IsClosed() {
		select {
		case <-closed:
		case <-c.ctx.Done():
			return
		}
	}
	err := nats.ErrConnectionClosed
	if last := nc.LastError(); last != nil {
		err = fmt.Errorf("%w after %w", err, last)
	}
	c.cancel(fmt.Errorf("consume %s: this member gives up its partitions, because it cannot read the stream; start it again: %w", c.cfg.Stream, err))
}
