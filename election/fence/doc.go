// Package fence protects a resource from the late effects of a former leader. It is for resources that
// cannot compare fencing tokens themselves, such as a directory, a device, or an API without conditional
// writes. The process that owns the resource runs each request through a [Gate], and leaders send their
// tokens with their requests.
//
//	gate, err := fence.Open("/var/lib/printer/fence")
//	...
//	err = gate.Do(ctx, token, func() error { return print(job) })
//
// # Guarantees
//
// Once the gate has admitted an effect with one token, it never admits an effect with a lower token. If the
// gate has a file, this also holds after a crash. Effects with different tokens never overlap: a higher
// token waits until the running effects of lower tokens have returned. Effects with the same token run
// concurrently.
//
// The gate orders only the effects that go through it, and does not know who leads. It therefore admits a
// former leader until the first effect of the next leader arrives. A new leader that relies on the order
// should pass through the gate before it reads.
//
// # Concurrency
//
// A [Gate] is safe for concurrent use. Only one process may have a file open; on Unix and Windows, a second
// one is refused.
package fence
