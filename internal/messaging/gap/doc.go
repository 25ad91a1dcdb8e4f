// Package gap tells the subscriber of a topic that it has missed messages. It never changes, delays
// or repeats a message.
//
// A publisher's [Reporter] announces what it has published, in reports that go to every node with a
// topic. For each topic, a report has a run: the first ID, the last ID and the count. A subscriber
// records the IDs that arrive in a [Tally], and its [Watcher] looks for each run among them. The
// Watcher raises an alarm if a run is incomplete, if a report is lost, or if a publisher falls
// silent without a goodbye.
//
// docs/internals/decisions/topics.md has the reasons, the invariants and the remaining losses.
package gap
