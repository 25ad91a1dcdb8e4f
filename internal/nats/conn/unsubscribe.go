package conn

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
)

// These limit the wait of FlushUnsubscribes. A server that is reachable and not stalled has read
// the requests by then, even if its reply is still on the way.
const (
	unsubscribeTimeout     = 250 * time.Millisecond
	lateUnsubscribeTimeout = 50 * time.Millisecond // after the caller's context has ended
)

// FlushUnsubscribes waits until the server has ended the subscriptions that the connections have
// unsubscribed from. Call it before a connection is closed, or handed back to a program that may
// close it. It waits briefly even if ctx has ended.
//
// If nats-server 2.15.4 fails to write to a closed connection while it is still reading that
// connection's UNSUB, it counts the subscription as ended twice. It can then tell the rest of its
// cluster that nobody wants the subject, and its other clients stop getting those messages.
func FlushUnsubscribes(ctx context.Context, conns ...*nats.Conn) {
	conns = slices.Compact(conns)
	flushAll(ctx, unsubscribeTimeout, conns)
	if ctx.Err() != nil {
		flushAll(context.WithoutCancel(ctx), lateUnsubscribeTimeout, conns)
	}
}

func flushAll(ctx context.Context, timeout time.Duration, conns []*nats.Conn) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for _, nc := range conns {
		if ctx.Err() == nil && nc.IsConnected() {
			_ = nc.FlushWithContext(ctx) // after a timeout or a break, nothing more can be done
		}
	}
}
