package valuerecord

const (
	// MaxSize is the largest value, in bytes.
	MaxSize = 64 << 10
	// MaxKeys is the most keys of one set.
	MaxKeys = 4096

	// maxCapacity is the most of a bucket's capacity that counts. Clients cannot read the limits of
	// a server, so a bucket without limits must stay small too.
	maxCapacity = 128 << 20
)

// Limits keep a part of the bucket free for leases and claims. All are in bytes.
type Limits struct {
	// Grow is the size of the bucket from which no value may be added or become longer.
	Grow int64
	// Replace is the size from which no long value may be written. Its predecessor's pages remain
	// for a while, so even a value that does not grow needs room.
	Replace int64
	// Value is the largest value. Each node can be between its check of the size and its write,
	// with one value. The space above Replace has room for 64 such nodes.
	Value int64
}

// LimitsOf returns the limits of a bucket that can hold capacity bytes.
func LimitsOf(capacity int64) Limits {
	capacity = min(capacity, maxCapacity)
	return Limits{Grow: capacity / 2, Replace: capacity * 5 / 8, Value: min(capacity/256, MaxSize)}
}
