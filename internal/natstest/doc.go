// Package natstest runs tests against real NATS servers.
//
// [Bubble] runs a test in fake time, with a server of its own: a ten-second expiry
// costs milliseconds and a leaked goroutine fails the test. [Start] does the same in
// real time over TCP, [StartCluster] and [StartProcesses] start several servers that
// form one JetStream cluster. A [Link] is a way to a server that can be cut. A [Proxy] is one in real time, over TCP:
// it can also be narrow ([Proxy.Rate]) and far ([Proxy.Delay]).
//
// [Check] and [Must] are for steps that must succeed, [Await] and [Eventually] for waits with a deadline.
//
// Only tests import this package.
//
// # Failure handling
//
// If the package cannot do something, it fails the test at once with t.Fatal. So only the goroutine of the
// test may call its functions. If a test fails, its log also gets the last lines of the server's log.
//
// # Concurrency
//
// [Server], [Link] and [Cluster] are safe for concurrent use, within the rule about t.Fatal above. Cut,
// Heal and similar methods never fail a test.
//
// # Timing
//
// In a bubble, time stands still while any goroutine can run. If none can, time jumps to the next timer. It
// never advances while a goroutine waits for a mutex, so nothing may block while it holds one. But nats.go
// holds its lock while it writes and shakes hands. For that reason a [Link] takes every byte without
// blocking. When it is cut, it refuses new connections at once, and closes those that are in the middle of
// the handshake.
//
// In a bubble, a test must not run in parallel with other tests of its binary that use NATS. nats.go keeps
// timers in a pool, and using a timer of another bubble is a fatal error. [Bubble] empties the pool before
// and after.
package natstest
