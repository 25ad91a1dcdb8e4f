// Package status shows what a fabric is like: who is a member, who went and why, who leads, who holds
// which indices, how jobs and streams get on, what mail waits, and what is wrong. All of it is one value, a [Fabric]:
//
//	f, err := status.Read(ctx, status.Config{Node: node})
//	...
//	for cause, consequences := range f.Causes() {
//		log.Println(cause.Severity, cause.Text, len(consequences))
//	}
//
// The command fabric-node shows the same value, and prints it as JSON with -o json.
//
// [Watch] yields a new snapshot whenever something has changed. If the fabric has a
// recorder, [History] tells what happened, and [At] tells what the fabric was like at a moment of the past.
//
// # Guarantees
//
// A snapshot is put together from several reads, so its parts may be milliseconds apart. It shows what the
// fabric's bucket says: a member that crashed stays in it for a lease at most. A snapshot is
// for people and for monitoring. It grants nothing: do work under an election.Term or a balance.Share.
//
// Nothing here writes to the fabric. A process needs the permissions of an observer.
//
// # Failure handling
//
// Read returns an error if the list of members cannot be read. Other parts that cannot be read are
// named in [Fabric].Unread, so that one missing permission does not hide the rest. Watch yields an
// error while NATS is away, and goes on by itself.
//
// # Timing
//
// A snapshot takes a few round trips; with 1000 members it reads 200 kB. If a member has failed and is
// still connected, as when it hangs, a snapshot waits half a second for it to say why. While nothing happens, a
// watch asks the server every few seconds which records have changed.
package status
