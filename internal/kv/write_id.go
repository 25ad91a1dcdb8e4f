package kv

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"sync"
)

const headerMsgID = "Nats-Msg-Id"

// A WriteID makes the server deduplicate the attempts of a write whose guard admits them all. A
// single server syncs once for each record that it stores, so after a stall the retries would keep
// its queue full. A duplicate costs no sync. The zero value is ready, also for concurrent attempts.
//
// The server compares IDs across all keys, so a process that knows an ID could suppress its write.
// Each ID is therefore random, and a reply of "duplicate" is no proof that the write was stored.
//
// Attempts share an ID only while all of them may still get a reply:
//
//   - Any reply ends it. A stream that has gained replicas can remember the ID of a write that it
//     has refused, and would refuse all further attempts for its whole duplicate window.
//   - So does a reconnect, which loses the replies. A duplicate would then cost a round trip.
//
// Safety does not depend on the bucket's duplicate window. With a shorter one than the default of
// two minutes, more retries are stored.
type WriteID struct {
	mu         sync.Mutex // guards the fields below
	value      string     // "" if the next attempt needs a new one
	reconnects uint64     // of the connection, when value was chosen
}

// current returns the ID for an attempt on a connection that has reconnected so many times.
func (id *WriteID) current(reconnects uint64) string {
	id.mu.Lock()
	defer id.mu.Unlock()
	if id.value == "" || id.reconnects != reconnects {
		id.value = rand.Text()
		id.reconnects = reconnects
	}
	return id.value
}

// noteOutcome records the result of an attempt that was sent with the ID value.
func (id *WriteID) noteOutcome(value string, err error) {
	id.mu.Lock()
	defer id.mu.Unlock()
	replied := err == nil || IsAPIError(err) || IsDuplicate(err)
	if replied && id.value == value {
		id.value = ""
	}
}

// A duplicateError means that an attempt was not stored, because the record with revision rev has
// its ID. It wraps [ErrUnknown].
type duplicateError struct{ rev uint64 }

func (e *duplicateError) Error() string { return "the server answered an earlier attempt too late" }
func (e *duplicateError) Unwrap() error { return ErrUnknown }

// IsDuplicate reports whether the server has discarded a write because of its [WriteID].
func IsDuplicate(err error) bool {
	_, ok := errors.AsType[*duplicateError](err)
	return ok
}

// PutOnce is [Bucket.Put], but also succeeds if the server reports a duplicate, and a read shows
// that an earlier attempt has stored the record. The record may thus be older than the call, so
// PutOnce must not renew a lease.
func (b *Bucket) PutOnce(ctx context.Context, w Write) error {
	_, err := b.Put(ctx, w)
	duplicate, ok := errors.AsType[*duplicateError](err)
	if !ok {
		return err
	}

	e, readErr := b.Get(ctx, w.Key)
	if readErr != nil || e.Rev != duplicate.rev || !bytes.Equal(e.Value, w.Value) {
		return err
	}
	return b.checkNotClosed(ctx)
}
