package kv

import (
	"cmp"
	"context"
	"fmt"
)

// A RevisionGapError means that a revision is too far ahead to reach it by using up revisions.
type RevisionGapError struct {
	Last, Want uint64
}

func (e *RevisionGapError) Error() string {
	return fmt.Sprintf("%d is more than %d above the bucket's last revision, %d", e.Want, maxSkippedRevisions, e.Last)
}

// RaiseRevision makes all later revisions higher than minRev, and returns the last revision before
// the call. It is for a rollback that no process has witnessed: the handle acts as if it had seen
// minRev, so Open recovers as rollback.go describes. With dry, it only checks that this is possible.
func (b *Bucket) RaiseRevision(ctx context.Context, minRev uint64, dry bool) (last uint64, err error) {
	// Probe reads the fabric's lease and level, which the reopened bucket must keep.
	if err := b.Probe(ctx); err != nil {
		return 0, err
	}
	info, err := b.info(ctx)
	if err != nil {
		return 0, err
	}

	last = info.State.LastSeq
	if minRev > last+maxSkippedRevisions {
		return last, &RevisionGapError{Last: last, Want: minRev}
	}
	if dry {
		return last, nil
	}

	b.mu.Lock()
	b.created = info.Created
	b.longestLease = cmp.Or(b.longestLease, b.cfg.Admit)
	if minRev > last {
		b.highestRev = minRev
		b.rolledBack = true
	}
	b.mu.Unlock()

	// Even if no revisions are missing, an interrupted call may have left the bucket closed.
	return last, b.Open(ctx)
}
