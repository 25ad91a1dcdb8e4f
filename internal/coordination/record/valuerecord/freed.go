package valuerecord

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// Freed is the record that lets the tombstones of a set expire. A set has one for each form of its
// keys: see [bucketkey.FreedValuesFor].
//
// Once a key's last record has expired, a crash of the server can bring back an earlier one, at any
// later time: see [kv.Write]. No wait prevents that, so Freed makes it harmless. It gives each key
// a bound, and a record whose Base is below the bound is obsolete, which means deleted.
//
// Each bound states a fact about the past, which later writes cannot change. A stale read can
// therefore only yield a lower bound than possible, and never one that deletes a current value.
type Freed struct {
	Key   string `json:"key"`
	Nonce string `json:"nonce"` // before Bounds, so that the head of a long record identifies it
	// Token is the highest fencing token of a freed key. It applies to all keys that do not exist.
	Token uint64 `json:"token,omitempty"`
	// Horizon is the bound of the keys that are not in Bounds. They had no record at that revision.
	Horizon uint64 `json:"horizon"`
	// Bounds has the keys that had a record at Horizon, by their hash.
	Bounds map[string]uint64 `json:"bounds"`
}

// ParseFreed parses e. Without a record, nothing is obsolete. The error is a [*kv.ForeignError].
func ParseFreed(e kv.Entry) (*Freed, error) {
	if e.Value == nil {
		return &Freed{Key: e.Key}, nil
	}

	f := &Freed{}
	if e.Foreign || json.Unmarshal(e.Value, f) != nil || f.Key != e.Key {
		return nil, &kv.ForeignError{Key: e.Key}
	}
	return f, nil
}

// Encode returns the stored form of f.
func (f *Freed) Encode() []byte {
	data, _ := json.Marshal(f) // strings and numbers cannot fail
	return data
}

// Bound returns the lowest Base that a current record of key can have.
func (f *Freed) Bound(key string) uint64 {
	if f.Horizon == 0 {
		return 0
	}
	if bound, listed := f.Bounds[hash(key)]; listed {
		return bound
	}
	return f.Horizon
}

// IsObsolete reports whether r was deleted and freed.
func (f *Freed) IsObsolete(r Record) bool { return r.Base < f.Bound(r.Key) }

// Next returns the record that replaces f, and the entries of the deleted keys, which may expire
// once it is stored. entries must have each key of the set that had a record at revision horizon,
// and horizon must not be below the revision of f.
func (f *Freed) Next(entries []kv.Entry, horizon uint64, nonce string) (next *Freed, deleted []kv.Entry) {
	next = &Freed{Key: f.Key, Nonce: nonce, Token: f.Token, Horizon: horizon, Bounds: make(map[string]uint64, len(entries))}
	for _, e := range entries {
		_, _, isValue := bucketkey.SplitSharedValue(e.Key)
		if !isValue || bucketkey.FreedValuesFor(e.Key) != f.Key {
			continue
		}

		bound := f.Bound(e.Key)
		switch r, err := Parse(e); {
		case err != nil, e.Rev == 0: // nothing is known about a foreign or an absent record
		case r.Exists && !f.IsObsolete(r):
			bound = 0 // it hides all earlier records, until a later Freed has a bound for it
		default:
			bound = max(bound, e.Rev)
			next.Token = max(next.Token, r.Token)
			deleted = append(deleted, e)
		}
		next.Bounds[hash(e.Key)] = bound
	}
	return next, deleted
}

// hash shortens a key to 96 bits, which do not collide by chance.
func hash(key string) string {
	sum := sha256.Sum256([]byte(key))
	return base64.RawURLEncoding.EncodeToString(sum[:12])
}
