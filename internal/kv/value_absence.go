package kv

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

var (
	errIncomplete = errors.New("the bucket is missing or being replaced, so values may only look deleted; " +
		"if a repair or a restore was interrupted, run it again, and if the bucket was lost, start a member")
	errReplacedDuringRead = errors.New("the bucket may have been replaced during the read")
)

// A completeBucket remembers the last bucket that had all its records. A move deletes the bucket,
// and fills a new one record by record, so a key that has not been copied yet looks deleted. The
// new bucket is locked until it is complete, and then stays complete. So is a restored one.
type completeBucket struct {
	b       *Bucket
	created atomic.Pointer[time.Time] // nil until note has succeeded
	existed atomic.Bool               // note has been called
}

// creation returns when that bucket was created, or zero if this process has never seen one.
func (c *completeBucket) creation() time.Time {
	if created := c.created.Load(); created != nil {
		return *created
	}
	return c.b.knownCreation()
}

// note records a bucket that a leader has described. It fails if that bucket is locked.
func (c *completeBucket) note(created time.Time, config lockSettings) error {
	c.existed.Store(true)
	if c.b.lockOf(jetstream.StreamConfig{Subjects: config.Subjects}) != nil || config.Metadata.isUnfinished() {
		return errIncomplete
	}
	c.created.Store(&created)
	return nil
}

// An AbsenceCheck tells whether the keys that a read has missed really do not exist.
type AbsenceCheck struct {
	complete *completeBucket
	before   time.Time // the creation of the bucket that was complete before the read
}

// BeginRead returns the check for the reads that begin after this call. It does no I/O.
func (v *ValueStore) BeginRead() AbsenceCheck {
	return AbsenceCheck{complete: v.complete, before: v.complete.creation()}
}

// ConfirmNoBucket is Confirm for a read that has failed with [ErrNoBucket]. It returns nil only if
// this process has never seen a bucket, as in a fabric that nobody has joined yet.
func (a AbsenceCheck) ConfirmNoBucket() error {
	if a.complete.existed.Load() || !a.complete.creation().IsZero() {
		return errIncomplete
	}
	return nil
}

// Confirm returns nil if the reads have gone to a complete bucket. After an error, repeat them. It
// makes one request.
func (a AbsenceCheck) Confirm(ctx context.Context) error {
	info, err := a.complete.b.countKeys(ctx, bucketkey.Open)
	if errors.Is(err, ErrNoBucket) {
		return errIncomplete
	}
	if err != nil {
		return err
	}

	if err := a.complete.note(info.Created, info.Config); err != nil {
		return err
	}
	if !info.Created.Equal(a.before) {
		return errReplacedDuringRead
	}
	return nil
}
