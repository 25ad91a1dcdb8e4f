package lockrecord

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// RevocationTTL is how long a [Revocation] is kept, and so how long monitoring shows it.
const RevocationTTL = time.Hour

// A Revocation asks some holders of a lock to release it. It names their entries, so it never affects a later holder.
type Revocation struct {
	Key     string  `json:"key"`
	PID     string  `json:"pid"` // of the process that asks
	Holders []Entry `json:"holders"`
}

// RevocationKey returns the key of the revocation for the lock whose record has lockKey.
func RevocationKey(lockKey string) string {
	hash, _ := bucketkey.LockHashOf(lockKey)
	return bucketkey.LockRevocation(hash)
}

// ParseRevocation parses the record in e. An absent or foreign record gives a revocation that names nobody.
func ParseRevocation(e kv.Entry) (r Revocation) {
	if json.Unmarshal(e.Value, &r) != nil || r.Key != e.Key {
		return Revocation{}
	}
	return r
}

// Encode returns r as it is stored.
func (r Revocation) Encode() []byte {
	value, _ := json.Marshal(r) // cannot fail for strings and numbers
	return value
}

// Names reports whether r is about a request.
func (r Revocation) Names(o Owner, id uint64) bool {
	return slices.ContainsFunc(r.Holders, func(e Entry) bool { return e.Owner == o && e.ID == id })
}
