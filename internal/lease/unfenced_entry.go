package lease

import (
	"context"
	"time"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// runRequest is the key, among the values of an election, of a request to run its job now.
//
// The request itself travels as a signal. Every candidate may send every signal, because NATS permissions cannot match
// part of a subject token. But only a user with the permissions of the election can write this key, so the record
// proves that the sender may start the job.
const runRequest = "fabric_run_request"

// runRequestTTL is how long the record is kept. It outlasts the time for which a requester repeats its signal.
const runRequestTTL = 30 * time.Second

// StoreRunRequest stores the payload of a signal that asks to run the job of an election. It does not need a claim or
// a lease. The error wraps [kv.ErrRefused] if another process stored a request at the same time.
func (s *Session) StoreRunRequest(ctx context.Context, election string, payload []byte) error {
	key := KeyEntry(election, runRequest)
	last, err := s.b.Get(ctx, key)
	if err != nil {
		return err
	}
	record := newRunRequest(key, s.cfg.PID, payload, nuid.Next())
	_, err = s.b.Put(ctx, kv.Write{Key: key, Value: encode(record), GuardRev: last.Rev, TTL: runRequestTTL})
	return err
}

func newRunRequest(key, pid string, payload []byte, nonce string) EntryRecord {
	// No grant writes this value, but all releases take a value without a token for a foreign record.
	record := EntryRecord{Key: key, PID: pid, Token: 1, Nonce: nonce}
	record.set(payload)
	return record
}

// RunRequest returns the payload that [Session.StoreRunRequest] stored recently, or nil.
func (s *Session) RunRequest(ctx context.Context, election string) ([]byte, error) {
	return s.Entry(ctx, KeyEntry(election, runRequest))
}
