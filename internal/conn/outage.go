package conn

import (
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
)

// A reconnectPolicy decides when nats.go tries to reconnect after a connection that the node owns broke, and logs
// why the server refuses the node. While no server can be reached, the attempts are as frequent as nats.go's
// own. While a server refuses the node, for example because of a changed password or a certificate, the
// waits between the attempts grow.
type reconnectPolicy struct {
	gate *Gate // has the connection
	log  *slog.Logger

	// Only nats.go's goroutine uses these two fields.
	refusals int             // how many attempts in a row were refused
	logged   map[string]bool // the reasons that were logged since the connection broke

	onRefused atomic.Pointer[func(error)]
}

// install makes nats.go ask the outage how long to wait before it reconnects. If the caller has set a
// function for this, that function decides.
func (r *reconnectPolicy) install(o *nats.Options) {
	userDelay, wait, jitter := o.CustomReconnectDelayCB, o.ReconnectWait, o.ReconnectJitter
	overTLS := func(url string) bool { return strings.HasPrefix(url, "tls:") || strings.HasPrefix(url, "wss:") }
	if o.Secure || o.TLSConfig != nil || slices.ContainsFunc(o.Servers, overTLS) {
		jitter = o.ReconnectJitterTLS
	}
	o.CustomReconnectDelayCB = func(rounds int) time.Duration {
		r.checkRefusal(rounds)
		if m := r.gate.dialer; m != nil {
			m.nextRound()
		}
		switch {
		case userDelay != nil:
			return userDelay(rounds)
		case r.refusals > 0:
			return refusalBackoff(wait, r.refusals)
		}
		return wait + rand.N(jitter+1)
	}
}

// checkRefusal finds out whether the last attempt was refused.
func (r *reconnectPolicy) checkRefusal(rounds int) {
	if rounds == 1 || r.logged == nil { // the connection has just broken
		r.refusals, r.logged = 0, map[string]bool{}
	}
	nc := r.gate.nc.Load()
	if nc == nil {
		return
	}
	err := reconnectRefusal(nc)
	if err == nil {
		r.refusals = 0
		return
	}
	r.refusals++
	if r.logged[err.Error()] {
		return
	}
	r.logged[err.Error()] = true
	r.log.Warn("the server refuses this process: trying again, at longer intervals", "err", err)
	if onRefused := r.onRefused.Load(); onRefused != nil {
		(*onRefused)(err)
	}
}

// OnRefusal sets the function that is called, from now on, when the server refuses to let the process
// reconnect. It is called once for each reason in an outage.
func (c *Conn) OnRefusal(f func(error)) { c.reconnect.onRefused.Store(&f) }
