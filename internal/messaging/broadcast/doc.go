// Package broadcast gets each Standard broadcast to each member once, and in its place among the
// sender's sends and requests. A broadcast is published once, with a number. The receiver checks
// the order, and asks for what it lacks. docs/internals/decisions/standard-mode.md has the
// invariants.
//
//	Sender    numbers and keeps the publishes (log.go), tracks each member (follower.go), and
//	          polls and repairs in one goroutine (sender.go, repair.go)
//	Sequence  holds back what arrives early from one sender (sequence.go, held_broadcasts.go)
//
// Package publish stamps the publishes, and package fabric connects both ends to the view and the
// inbox. The log, a follower and a Sequence do no I/O and read no clock.
package broadcast
