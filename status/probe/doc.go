// Package probe serves the HTTP health checks that Kubernetes, a load balancer or a script sends to a
// process:
//
//	mux.Handle("/", probe.Handler(ctx, node))
//
//	/livez                      200 until the node is closed; after that, restart the process
//	/livez?hung=fail            the same, but 503 while work that was told to stop keeps running
//	/readyz                     200 while the process can do its work, else 503 with one reason per line
//	/leader?election=billing    200 on the leader, 503 on all other processes
//
// A node that is connected to an embedded server with nats.InProcessServer is ready only once that
// server has been healthy. Use a [Process] to respond while the server waits for its peers.
//
// # Guarantees
//
// No check waits for the network. /livez does not depend on NATS, so an outage does
// not restart the whole fleet. /readyz depends on the lease and not on the connection, so a short reconnect
// does not take every process out of service at once.
//
// Prefer /livez?hung=fail for a liveness probe, because only a restart ends a function that runs
// beside its successor. It fails from 5 s after the grace period that follows the end of
// fabric.Held. Work that is slow but still has its lease never fails it.
//
// A member of a consumer group is not ready once it has been unable to read its stream, or to store its
// outputs or progress, for 10 s.
//
// Use /leader to route requests to the leader. It does not stop a former leader from writing; use the
// fencing token of an election.Term for that.
package probe
