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

// A reconnectPolicy decides how long nats.go waits between reconnect attempts on a connection that the node
// owns, and logs why the server refuses the node. While no server is reachable, it keeps nats.go's own
// delay. While a server refuses the node, for example because a password or certificate has changed, it
// backs off exponentially.
type reconnectPolicy struct {
	gate *Gate // holds the connection
	log  *slog.Logger

	// Only nats.go's goroutine uses these two fields.
	refusals int             // consecutive refused attempts
	logged   map[string]bool // the reasons that were logged since the connection broke

	onRefused atomic.Pointer[func(error)]
}

// install makes nats.go use the policy for its reconnect delay. A CustomReconnectDelayCB of the caller
// takes precedence.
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

// checkRefusal counts and reports the last attempt if the server refused it.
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
	explained := ExplainLogin(err, nc.Opts.UserJWT)
	if r.logged[explained.Error()] {
		return
	}
	r.logged[explained.Error()] = true
	r.log.Warn("the server refuses this process; retrying with backoff", "err", explained)
	if onRefused := r.onRefused.Load(); onRefused != nil {
		(*onRefused)(err)
	}
}

// OnRefusal sets the function that is called when the server refuses to let the process reconnect. It is
// called once per distinct reason in each outage.
func (c *Conn) OnRefusal(f func(error)) { c.reconnect.onRefused.Store(&f) }
