package kv

import (
	"context"
	"errors"
	"fmt"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// While a backup is being restored, the key [bucketkey.Open] has a record with this header and
// value. It is no valid record of that key, so every release refuses to open the bucket.
const (
	RestoreLockHeader = "NATS/1.0\r\n" + headerExpected + ": 0\r\n\r\n"
	RestoreLockValue  = "fabric restore has not finished: run it again"
)

// RestoreProblem and RestoreFix are the two parts of [ErrRestoring].
const (
	RestoreProblem = "the fabric is unavailable until the restore of a backup has finished"
	RestoreFix     = "if that restore was interrupted, run it again"
)

// ErrRestoring means that a restore is in progress or was interrupted. It wraps a [*ForeignError],
// so that all releases treat the lock alike.
var ErrRestoring error = restoringError{}

type restoringError struct{}

func (restoringError) Error() string { return RestoreProblem + "; " + RestoreFix }
func (restoringError) Unwrap() error { return &ForeignError{Key: bucketkey.Open} }

// IsRestoreLock reports whether e, the record of [bucketkey.Open], is that of a restore.
func IsRestoreLock(e Entry) bool { return string(e.Value) == RestoreLockValue }

// A restoreMark is the metadata that a restore keeps on the bucket: see streamcopy.Restore. Unlike
// the lock, it comes with every listing of keys.
type restoreMark struct {
	Begun    string `json:"natsfabric_restore_sequence"`
	Complete string `json:"natsfabric_restore_complete"` // set just before the lock is released
}

// isUnfinished reports whether the bucket may lack records of the backup.
func (m restoreMark) isUnfinished() bool { return m.Begun != "" && m.Complete == "" }

// ReleaseRestoreLock replaces the lock, whose revision is rev, by the record from the backup. That
// record opens only the old bucket, so this one stays closed for the fabric's longest lease.
func (b *Bucket) ReleaseRestoreLock(ctx context.Context, rev uint64, saved []byte) error {
	mayBeStored := false
	retryable := func(err error) bool { return IsRetryable(err) && !b.nc.IsClosed() }
	return pause.Retry(ctx, retryable, func() error {
		_, err := b.Put(ctx, Write{Key: bucketkey.Open, Value: saved, GuardRev: rev})
		switch {
		case !errors.Is(err, ErrRefused):
			mayBeStored = true
			return err
		case mayBeStored: // an earlier attempt has replaced the lock, but its reply was lost
			return nil
		}
		return fmt.Errorf("another restore or program has changed the key %s of the bucket: %v", bucketkey.Open, err)
	})
}
