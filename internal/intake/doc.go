// Package intake is the receiving end of links: it decides what becomes of each message that comes
// on one, joins messages that come in parts, keeps the bytes of streams until they are read, and
// decides what the senders are told. Package publish has the sending end, window the bookkeeping
// that both share.
//
//	dispatcher  -- publish on a link --> Link.Read --> Arrival.Next: a message, an answer, a refusal
//	program     -- took a message -----> Link.Consumed, Link.Free
//	program     -- reads a stream -----> Stream.Read, Stream.Finish
//	tellAll     <-- Links.Tells -------- Link.Word: the state that its sender is told
//	keep        -- every 5 s ----------> Links.Expire
//
// Package fabric calls this package, and nothing here calls back: a caller gets what came, one item after the
// other, and puts it where it belongs. The package publishes nothing, reads no clock and starts no goroutine.
//
// # Concurrency
//
// Everything may be called from any goroutine, but an Arrival belongs to one. Only Stream.Read waits. The order
// of locks stands at courier in fabric/courier.go.
package intake
