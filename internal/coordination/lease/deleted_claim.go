package lease

import "github.com/natsfabric/natsfabric/internal/kv"

// IsDeletedClaim reports whether e is the record that remains of a deleted election or group.
func IsDeletedClaim(e kv.Entry) bool {
	claim, err := ParseClaim(e)
	return err == nil && claim.Deleted
}
