// Package balance divides work among the members of a group, and redivides it when members join, leave or fail. Each
// member has some workers, each worker gets an index from 0 to total-1, and every member is notified when its indices
// or the total change:
//
//	g, err := balance.Join(ctx, node, balance.Config{Group: "crawl", Workers: 4})
//	...
//	share := g.Share() // for example {First: 2, Workers: 4, Total: 9, Epoch: 7}
//	for i := range share.Indices() {
//		go crawl(i, share.Total) // the rows with hash % 9 == i, for i from 2 to 5
//	}
//
// No list of members has to be configured. One member, the coordinator, writes a numbered list of them: the view. Its
// number is the epoch. Members get contiguous ranges in the order of their PIDs, which are compared as numbers if all
// are numbers, and bytewise otherwise. [Static] returns the same kind of [Group] for a fixed shape, without a server.
//
// # Reading the share
//
// Call [Group.Share] before a unit of work, range over [Group.Shares], or set [Config.OnChange]. A unit of work should
// read the share once and keep it, because First and Total from different views do not fit together. [Group.Pin] keeps
// a share, and reports at the end whether the member still had it. [Group.Members] lists the members, and
// [Group.Changes] reports who joins, leaves, fails or is suspected. The program examples/shards has workers that keep
// their indices across a restart.
//
// # Partitions
//
// When the total changes, hash % total moves nearly every row. If that is costly, set [Config.Partitions]. The group
// then has a fixed number of partitions, each with one owner, and a change moves only as many as an even division
// needs; see [Group.Partitions]. The layout [Sticky] does the same for indices. [Config.PerZone] gives each partition
// an owner in every zone. [Group.Request] sends a request to the owner of a key.
//
// # Guarantees
//
// A [Share] belongs to one view, and has the workers that were granted rather than those requested. Intermediate
// shares may be skipped, but the final one never is. Neither is a loss: exactly one share with First -1 comes between
// the shares before and after it. Epochs rise as long as the fabric's bucket exists. They restart if NATS loses its
// data, so do not use them as fencing tokens.
//
// In the mode [Default], every view assigns each index from 0 to total-1 exactly once. But members learn of a view at
// slightly different times, so two of them may briefly work on the same index, or with different totals. If something
// must not happen twice, make it idempotent or check it in the transaction that writes the result.
//
// In [StrictIndex], an index or partition has at most one holder at a time, and none while it moves. A view revokes
// the index, its holder stops the work (OnRevoke, OnChange) and acknowledges that, and only then does a view assign it
// to another member. A member that cannot reach NATS gives up its indices [Config.Grace] before its lease expires. If
// the total matters too, as in hash % total, [StrictEpoch] pauses all members for each change.
//
// A planned move waits for OnRevoke for as long as that takes. If the lease is ending, fabric.Held of the contexts of
// OnAssign and OnRevoke is canceled, and the work must stop at once.
//
// A lease cannot stop a process that was paused from acting once more on its old share. [Group.Put] can, because the
// server refuses the late write. With [Group.Token], other stores can refuse such writes as well.
//
// Strict modes assume that clock rates differ by at most 1 %, and that the bucket is not lost while a holder is cut off
// from it. If somebody removes a group's view, its coordinator writes it again and members keep their indices. That
// must not coincide with a change of coordinator, because the new one may not know the view.
//
// # Failure handling
//
// In a strict mode, the indices of a crashed member are idle until the others are sure that its lease has expired.
// With the default lease of 5 s, that takes up to 7 s. It is quicker only if the member led an election with Failover
// Proof, and a candidate has seen its process exit.
//
// The mode Default also waits for the lease, unless there is evidence of the crash: the server reports that the
// member's connection has closed (fabric.Config.System), messages to the member find no receiver, or the member was the
// fabric's coordinator, which the members of groups poll. Then the others get its indices much sooner.
//
// A share becomes Stale when its member has not renewed its lease for two thirds of the lease, and has First -1 before
// the lease expires. The member gets indices again as soon as it can renew. While the group has no coordinator, members
// continue with the last view. A member that leaves stops its work before the others are notified.
//
// With [Config.Rejoin], a member's indices stay reserved for a while, so a restart under the same PID moves nothing. A
// PID that fails three times in a row must stay up for a while before it gets indices again; see [Config.Probation].
//
// # Concurrency
//
// A Group is safe for concurrent use, and Share is one atomic load. For each change, OnRevoke, OnChange and OnAssign
// are called one at a time, in that order, with no lock held. The first calls are made before Join or Static returns,
// and all later ones in one goroutine that exits with the Group. Callbacks may call any method of the Group except Leave
// and Drain. They must not call the node's Leave, which waits for them.
package balance
