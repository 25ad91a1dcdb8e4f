package consumerecord

import (
	"cmp"
	"encoding/hex"
	"math"
	"time"
)

// A Request asks the owner of a key to skip or to retry a message. All requests of a group are stored
// in one record of the bucket. The owner removes a request only when the stored cursor shows that it was
// carried out, so a request survives moves and crashes.
type Request struct {
	ID       string    `json:"id"`
	Seq      uint64    `json:"seq"`
	Key      string    `json:"key"`
	Time     time.Time `json:"time"` // the message's timestamp, because a recreated stream reuses sequences
	Retry    bool      `json:"retry,omitempty"`
	KeyHex   string    `json:"hex,omitempty"`   // the exact bytes of the key, if JSON may have changed Key
	Attempts int       `json:"begun,omitempty"` // attempts that have started, except those that a graceful stop has canceled
	// Partition is set only for a partitioned stream, where it does not follow from the key.
	Partition int `json:"partition,omitempty"`
	// PostponedUntil is set, on the server's clock, if the handler has postponed the redelivery.
	PostponedUntil time.Time `json:"postponed_until,omitzero"`
}

// AnySeq is the Seq of a request to retry whichever message of its key waits. No message has this
// sequence, so members of every release only end the key's backoff.
const AnySeq = math.MaxUint64

// HasSameTarget reports whether two requests are about the same message, or about the same key.
func (req Request) HasSameTarget(other Request) bool {
	return req.Seq == other.Seq && (req.Seq != AnySeq || req.ExactKey() == other.ExactKey())
}

// ExactKey returns the key of the message, even if that is not valid UTF-8.
func (req Request) ExactKey() string {
	key, _ := hex.DecodeString(req.KeyHex)
	return cmp.Or(string(key), req.Key)
}

// ParseRequests decodes the requests of a group. A missing record is an empty list.
func ParseRequests(data []byte) []Request { return parseOrZero[[]Request](data) }
