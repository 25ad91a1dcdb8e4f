// Package mail sends a node's durable messages, receives them, and keeps the two streams in which they
// lie. It decides when a message is stored, handed out, delivered again, and given up.
//
//	fab_<cluster>_<env>_mail   WorkQueue: a message is there until its receiver is done
//	fab_<cluster>_<env>_dead   what no receiver could handle, for a person to look at
//	mb-<pid>                   one process's mailbox: a consumer of the mail stream
//
// A [Store] is the streams and the mailboxes. Package fabric hands a [Message] to a [Sender],
// and gets a [Delivery] from a [Receiver]. The package knows neither members nor inboxes, and a PID is a
// string here. The package makes and removes JetStream streams and consumers, and keeps one key of its own
// in the bucket (spared.go). For all of that it uses the connection that carries the bucket.
//
// The server stores records. A record is one message, or a batch of small ones. On its way out a message passes queue.go,
// window.go and write.go. On its way in it passes pull.go, admit.go, fetched.go and, in a batch, batch.go.
//
// # Guarantees
//
// Opening checks a stream that exists, and never changes it; only Copy, Widen and Renew change streams. If
// the server has no room for a message, it refuses the message, so that the sender knows. It drops only
// messages that are older than the age that the streams' creator set. A stream that was lost and is made
// again may use numbers that it had before. A receiver tells such messages apart by the time at which they
// were stored.
//
// # Failure handling
//
// If the streams have no leader, or the server is away, a call tries again until its context ends. A wrong
// setting, a missing permission and a server without JetStream are errors at once.
//
// # Concurrency
//
// Store, Sender and Receiver are safe for concurrent use. A caller of Receiver.Deliver holds no lock. The order
// of locks is documented in fabric/transport.go.
package mail
