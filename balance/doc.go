// Package balance divides work between the members of a group. Each member has some
// workers (threads, goroutines, processes), each worker of the group gets an index
// out of 0 to total-1, and every member is told when its indices or the total change:
//
//	g, err := balance.Join(ctx, node, balance.Config{Group: "crawl", Workers: 4})
//	...
//	share := g.Share() // say {First: 2, Workers: 4, Total: 9, Epoch: 7}
//	for i := range share.Indices() {
//		go crawl(i, share.Total) // rows with hash % 9 == i, for i in 2..5
//	}
//
// No list of members has to be configured. The members are sorted by PID, as numbers when
// all PIDs are numbers and bytewise otherwise, and get contiguous ranges in that order. A
// passive member sees the total and has no index. [Static] gives the same [Group] where the
// shape is fixed by configuration and there is no server.
//
// There are three ways to read a share: [Group.Share] before a unit of work, [Group.Shares]
// in a loop, and [Config.OnChange] as a callback. A unit of work should read the share once
// and keep that value, because First and Total of two different views do not belong
// together. [Group.Pin] keeps the share, and tells at the end whether it still was the
// member's own.
//
// When the total changes, hash % total gives nearly every row another index. Where that
// hurts, set [Config.Partitions]: the group then has a fixed number of partitions, each with
// one owner, and a change moves no more of them than an even division needs
// ([Group.Partitions]). The layout [Sticky] does the same for indices. [Config.PerZone]
// gives each partition an owner in every zone. [Group.Request] asks the owner of a key,
// wherever that is.
//
// [Group.Members] lists the members and how each stands. [Group.Changes] reports which
// members join, leave, fail or are suspected.
//
//	Join, Static
//	   |
//	   v      view       +-----------+   lease lost, or a view without us
//	waiting -----------> | has index | ---------------------------------+
//	   |                 +-----------+ <------------------------------+ |
//	   |                   |  ^    |     view with us, after a rejoin | v
//	   |                   +--+    |                           +----------+
//	   |                new views  | Leave, node ended         | First -1 |
//	   |  ctx, node ended          v                           +----------+
//	   +-----------------------> ended <----------------------------+
//	                       First -1, Context ends
//
// The program examples/shards has workers that keep their place over a restart.
//
// # Guarantees
//
// In the mode [Default], the indices of the members tile 0 to total-1 in every view: no
// index is missing, none is given twice. In a strict mode no index is given twice either,
// but an index that moves has no holder for a while. A [Share] belongs to one view. It
// has the workers that were granted, not those that were asked for. Epochs grow as long
// as the fabric's bucket exists. The final state is never missed; of the states in
// between, only the newest is shown. The loss of an index is always shown, and only once:
// a share with First -1 comes between the shares before and after it.
//
// In the mode [Default] an index normally has one holder, but this is not guaranteed.
// Members learn of a new view within moments of each other, not at the same moment. So for a
// short time two members may act on different views, and hold the same index, or different
// totals. If something must not happen twice, guard it where it takes effect: write in a
// transaction that checks the row, or make the work idempotent.
//
// In [StrictIndex] an index, or a partition, is held by one member at a time. The view says
// which member gives it up. That member stops its work (OnRevoke, OnChange) and says so in
// the bucket. Only then, or when the member's incarnation is over, a view gives the index to
// another member. A member that died keeps its indices until its lease has run out, 5 s by
// default. There is one exception: if the member led an election with Failover Proof, a
// candidate that has seen the process end shortens that time. A member that is cut off gives
// its indices up Grace before the end of its lease. Where the total matters as well, as in
// hash % total, [StrictEpoch] stops everyone for each change. A process that is stopped, and
// then continues, may act for a moment on what it had. A lease cannot prevent that.
// [Group.Put] can: the server refuses the late write. With [Group.Token], other stores can
// refuse such writes, too.
//
// Strict modes assume what leases assume: clock rates differ by at most 1 %, and the bucket is
// not lost while a holder is cut off from it. If somebody removes the group's view, its
// coordinator writes it again, and members keep what they have. Strict modes assume that nobody
// removes the view while another member becomes the coordinator, which may not know the view.
//
// # Failure handling
//
// A member that crashes keeps its indices until its lease has run out; then the others get a
// view without it. In the mode Default the others get that view much sooner if there is
// evidence of the crash: the server reports that the member's connection was closed
// (fabric.Config.System), messages to the member find no receiver, or the member coordinated
// the fabric and the server no longer knows it. A member that cannot
// renew its lease has First -1 before the lease ends, and gets an index again by itself when
// it can renew. While the coordinator is gone or NATS is unreachable, members continue with
// the last view as long as their own lease holds. When a member leaves, it has First -1 and
// its work has stopped before the others hear of it.
//
// The share of a member is Stale if the member has not renewed its lease for two thirds of
// the lease: it may not know of newer views. With [Config.Rejoin] the place of a member is
// kept after it has gone: a restart under the same PID changes nothing for anybody else. A
// PID that fails three times in a row gets its indices back only after it has been up for a
// while ([Config.Probation]).
//
// # Concurrency
//
// A Group is safe for concurrent use. Share is one atomic load. OnRevoke, OnChange and
// OnAssign are called one at a time, in this order for each change, with no lock held. They
// may call any method of the Group but Leave and Drain, and must not call the node's Leave,
// which waits for them. The first calls are made before Join or Static returns. A Group with a
// callback runs one goroutine for all later calls, which ends with the Group.
package balance
