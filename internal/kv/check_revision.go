package kv

import "context"

// CheckRevision returns nil if rev, which this process has read or written, does not belong to a later bucket than the
// one that this process has opened. If that bucket was lost or closed, the error wraps [ErrReplaced]. Concurrent calls
// share one request, and a revision that was known before the last request needs none.
func (b *Bucket) CheckRevision(ctx context.Context, rev uint64) error {
	if err := b.checkNotClosed(ctx); err != nil || rev <= b.checkedRev.Load() {
		return err
	}
	select {
	case b.checkSem <- struct{}{}:
		defer func() { <-b.checkSem }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if rev <= b.checkedRev.Load() {
		return nil
	}
	highest := b.highestSeen()
	err := b.checkSameStream(ctx, b.createdAt())
	if err == nil {
		b.checkedRev.Store(highest)
	}
	return err
}
