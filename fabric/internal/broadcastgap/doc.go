// Package broadcastgap lets a member notice the lost broadcasts of which their sender cannot know.
// A sender repeats or reports its broadcasts only from when its view lists a member, and only until
// it leaves. So each end of that period has a message:
//
//	Welcomes  the sender's side: it tells each new member when it last broadcast without it
//	Watcher   the member's side: it judges welcomes, and expects a goodbye from each sender that ends
//
// The package only decides. It does no I/O, reads no clock, and is not safe for concurrent use.
// docs/internals/decisions/standard-mode.md has the reasons.
package broadcastgap
