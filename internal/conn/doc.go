// Package conn manages a node's NATS connection. It connects and reconnects with backoff, detects dead
// connections, records what the server has refused, and applies backpressure so that nats.go does not drop
// messages.
//
// Package fabric calls [Dial] when a node joins, and uses the [Conn] to explain missing replies. A [Scope]
// owns the subscriptions and goroutines that last until the node closes. [Online] and [WrapError] translate
// the errors of nats.go into the fabric's. A [SubscriptionMonitor] restores the subscriptions that
// the server has dropped.
//
// A borrowed connection is never closed, and has neither a [Gate] nor a reconnect policy.
//
// Code that holds a lock of this package acquires no other locks except those of nats.go. The lock order is
// documented in fabric/transport.go.
package conn
