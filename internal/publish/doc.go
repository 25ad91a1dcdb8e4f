// Package publish decides what a node sends, in which order, and in which frame. It has the sending end of
// links, too; package intake has the receiving end, and window the bookkeeping that both share.
//
//	Post       a message that may be lost: published at once, or queued (post.go)
//	Link.Send  a message on a link, a numbered stream of messages to one process: cut into parts if it is
//	           large (parts.go), numbered (link.go), and kept until it is acknowledged (kept.go)
//	           The receiver's grant and the measured rate (window.Flight) bound what is under way.
//	Run        publishes what is queued (run.go)
//	emit       the only way to the connection (run.go)
//
// Package fabric calls this package. One goroutine of fabric calls Run. Another calls Link.Attend and
// Publisher.Lapse when there is a token in Wake. The package imports nothing of fabric. It knows no member and
// no view: its callers hand in what a view says, and find out what became of a receiver that is in doubt.
//
// These decisions have no I/O and no clock, and are tested without a server: which messages share a frame
// (queue.go), what waits for the connection and how long (shelf.go), when a link asks and when its receiver is
// in doubt (silence.go), and what a broken connection may have lost (unflushed.go).
//
// Everything may be called from any goroutine. The order of locks stands at courier in fabric/courier.go.
package publish
