package kv

import "time"

// Outlived reports whether e is older than ttl, with which it was written. A crash of the server
// can bring such a record back, as [Write] describes, and it then never expires. A reader should
// treat it as absent.
//
// serverNow must come from the server, as with [Bucket.Clock], because the server's clock has
// stamped e and decides when it expires. Outlived is false unless e comes from a read.
func (e Entry) Outlived(ttl time.Duration, serverNow time.Time) bool {
	return !e.Stored.IsZero() && serverNow.Sub(e.Stored) > ttl
}
