package lease

import (
	"context"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// PutUnfenced stores one of an election's values without holding its claim or a lease, as an operator's request needs. The
// write is a compare-and-set on lastRev, the revision of key. With a ttl of 0, the value does not expire.
func (s *Session) PutUnfenced(ctx context.Context, key string, lastRev uint64, value []byte, ttl time.Duration) error {
	record := newUnfencedEntry(key, s.cfg.PID, value, nuid.Next())
	_, err := s.b.Put(ctx, kv.Write{Key: key, Value: encode(record), GuardRev: lastRev, TTL: ttl})
	return err
}

func newUnfencedEntry(key, pid string, value []byte, nonce string) EntryRecord {
	// No grant writes this value, but all releases take a value without a token for a foreign record.
	record := EntryRecord{Key: key, PID: pid, Token: 1, Nonce: nonce}
	record.set(value)
	return record
}
