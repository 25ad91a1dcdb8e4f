// Package election makes at most one process of a fabric the leader of a name. The leader gets a
// [Term]. A term has a context, which ends before anyone else can be leader, and a fencing token,
// which outlives the term.
//
//	e, err := election.New(node, election.Config{Name: "billing"})
//	err = e.Lead(ctx, func(ctx context.Context, t *election.Term) error {
//		return bill(ctx, t.Token()) // stop when ctx ends
//	})
//
// The program examples/jobs has a leader that hands out jobs.
//
// # Guarantees
//
// At most one term of a name is valid at a time, provided that the clocks of the processes run at
// the same rate within 1 %. The clocks need not show the same time.
//
// Terms are numbered, and their tokens rise: over crashes, over restarts of every process and every
// server, and when the bucket was lost and made anew. There is one exception: the process that
// makes the new bucket never saw the lost one, and its clock shows a time before the lost one's
// creation.
//
// A valid term does not prove that an effect comes in time: a process may be stopped between its
// check and its effect, for longer than the lease. If two processes must never do the same thing,
// fence it: see docs/fencing.md. [Term.Put] keeps small state, which the server accepts from the
// leader only. [FenceStream] publishes to a stream from which a later term shuts this one out.
// Package fence is a gate for anything else. If a resource can compare tokens, send it
// [Term.Token].
//
// # Jobs
//
// A job is work that one process does once in a period ([Election.Once]) or at each time of a schedule
// ([Election.Each]). Its leaders store each [Run]. With [Step] and [Term.Note], a job whose process has died goes on where
// it stopped. Package status lists all jobs.
//
// Join with fabric.Config.Guest and a Lease of [JobLease]. Then a job outlasts a minute without a server, and a call costs
// the history one line. The fabric need not admit a guest's lease, so its members never wait for it. In a bucket that was
// lost and made anew, a guest waits for its own lease before it leads. So give all candidates of a job the same lease. If
// a guest is cut off while somebody removes its records by hand, its term may overlap with the next one.
//
// # Who comes next
//
// Each candidate tells the leader that it stands for election. The leader ranks the candidates by
// Config.Priority, and then by how long they have been in the fabric. When the claim is free, the
// first candidate takes it at once, and the others try one after the other, 5 ms apart. Only the
// first eight candidates watch the leader and compete, even if there are a thousand; the others
// come after them.
//
// Only the leader itself ends its term early: by [Term.Resign] or [Term.Transfer], or because
// another process asked for it with [Election.AskTransfer], [Election.AskResign] or Config.Preempt.
// In the latter case the leader's work stops first.
//
// The messages between candidates and leaders do not decide who leads. If one is lost, another
// candidate comes first, or the next leader begins a little later.
//
// # Failure handling
//
//	 Observer
//	    |  Campaign, Lead, Try
//	    v                another leads
//	Candidate <------------------------------> Follower
//	    |  the claim is ours
//	    v
//	 Leading -- the lease was not renewed in time ---> Suspended (HoldOnSuspend only)
//	    |    <- renewed, and nobody has led since ---     |
//	    |                                                 | another has ended it
//	    v                                                 v
//	the term is over: [ErrResigned], [ErrHandOver], [ErrLost]
//
// A leader that crashes is replaced when its lease has run out, or at once by a candidate on the
// same machine with Failover Proof. A leader that is cut off from NATS loses its term before
// another can lead. A leader that cannot renew its lease because JetStream is away loses its term,
// too, or is suspended. Nobody can take the claim meanwhile. When writes pass again, the others
// wait for the length of a lease, so that the old leader can come back.
//
// # Timing
//
// The lease is the node's (fabric.Config.Lease). After a crash the next leader begins 1.01 leases
// after the last renewal, which is up to three eighths of a lease old. A leader's term ends
// earlier than its lease: by a twentieth of the lease, plus Config.Grace.
//
// # Concurrency
//
// An [Election] and a [Term] are safe for concurrent use. If a node campaigns several times for
// the same name, the campaigns win one after the other.
package election
