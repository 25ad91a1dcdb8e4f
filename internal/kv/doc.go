// Package kv is the fabric's bucket: one JetStream stream that records the members, the
// leaders, and the index of each member.
//
// The package sets up the stream ([Bucket.Open]), writes records so that the outcome is
// always known ([Bucket.Put], [Bucket.Settle]), reports changes ([Bucket.Watch]), and keeps
// a history ([Bucket.Record]). The packages internal/lease and internal/roster define what
// the records mean.
//
// # Guarantees
//
// Every write carries one guard: the revision that a key must still have. The
// server checks it in the order of its log, on R1 and on R3. Revisions rise over
// the whole bucket, and none is used twice: the first revision of a bucket is the time
// of its creation in microseconds. So a bucket that is made again after a loss begins
// above the old one.
//
// If the acknowledgement of a write is missing, the write may have been applied, or may
// still be applied later. A read that does not show it proves nothing. [Bucket.Settle]
// goes on until it sees its own record or a newer one.
//
// A long record is stored in pages, which readers join: see pages.go. If the pages of a record
// are lost, the record counts as deleted.
//
// A record that was stored in another way than this package writes is foreign, whatever it says: see foreign.go.
//
// # Opening
//
// A bucket may be new because the old one was lost, while processes still believe
// in leases that the old one recorded. So a new bucket is closed: until its record "b"
// opens it, no process claims a key because the key is absent. If no process of the fabric
// is connected, the record "b" is written at once, otherwise after the longest lease.
//
// A record "b" that names no bucket closes the bucket, and states a lease. The process that
// opens the bucket must first wait for that long, and must not state a shorter lease.
//
// # The feed
//
// The server repeats every stored record on a plain subject (RePublish). This feed costs
// a third of a KV watcher, and keeps working in failures that make a KV watcher miss
// changes for 18 s. But the feed may lose, repeat and reorder records. So a [Watch] ignores
// revisions that it knows. About every 5 s it reads what the feed may have missed, and
// after a reconnect it reads everything again.
//
// # Concurrency
//
// A Bucket and a Watch are safe for concurrent use.
package kv
