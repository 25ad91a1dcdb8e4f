package backup

import (
	"context"
	"errors"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/progress"
)

// removalCheckSlice is how long a check for removals reads before the copies catch up again. The
// marker of a deletion during the check must live about that long to be copied.
const removalCheckSlice = 10 * time.Second

// A removalTracker notes whether the copy of a stream may have missed the marker of a deletion. A
// marker with a TTL can come and go between two passes, and the copy then ends with the deleted
// value. Such a marker leaves a gap among the sequences that were stored during the backup.
type removalTracker struct {
	firstEnd  uint64 // the stream's last sequence when its copy began
	copied    seqSet
	missedNew bool // the copy lacks a sequence after firstEnd
}

// newRemovalTracker returns nil if s cannot have such markers. Those of the fabric's own bucket
// expire only for transient records, and a queue keeps its removed messages on purpose.
func newRemovalTracker(s *Stream, isBucket bool, lastSeq uint64) *removalTracker {
	replacesMessages := s.allowsRollups() || s.Config.Int("max_msgs_per_subject") > 0
	if !s.allowsTTLs() || !replacesMessages || isBucket || s.Config.IsQueue() {
		return nil
	}
	return &removalTracker{firstEnd: lastSeq}
}

// noteCopied records that the copy has a message. t may be nil.
func (t *removalTracker) noteCopied(seq uint64) {
	if t != nil {
		t.copied.add(seqRange{first: seq, last: seq})
	}
}

// noteGap records that the copy has passed a gap that ends at last. t may be nil.
func (t *removalTracker) noteGap(last uint64) {
	if t != nil && last > t.firstEnd {
		t.missedNew = true
	}
}

// A removalCheck finds the deletions whose markers the copies have missed.
type removalCheck struct {
	src        Source
	catchUpAll func() error // is called at intervals, so that no further marker is missed
	caughtUpAt time.Time
}

// findRemovals reads the headers of s again if its copy may lack a marker, and sets s.Removed to
// the copied messages that the stream no longer has. s must have a removalTracker.
//
// A pass must follow. Whatever has replaced a removed message is then in the copy, by the argument
// of catchUp.
func (c *removalCheck) findRemovals(ctx context.Context, s *Stream) error {
	if !s.removals.missedNew {
		return nil
	}
	end := s.LastSeq
	position := &Stream{Name: s.Name, Created: s.Created, Config: s.Config}
	reader := newStreamReader(c.src.Client, position)
	reader.headersOnly = true
	defer reader.close(ctx)

	var removed seqSet
	for position.LastSeq < end {
		m, found, err := reader.next(ctx, end)
		if err != nil {
			return err
		}
		next := end + 1
		if found {
			next = min(m.Seq, next)
		}
		gap := seqRange{first: position.LastSeq + 1, last: next - 1}
		if gap.first <= gap.last && s.removals.copied.overlaps(gap) {
			removed.add(gap)
		}
		position.LastSeq = next

		progress.Report(ctx)
		if time.Since(c.caughtUpAt) > removalCheckSlice {
			progress.Describe(ctx, "%s: checked up to message %d of %d for deletions", s.Name, next, end)
			reader.close(ctx) // the stream may allow only one consumer
			if err := c.catchUpAll(); err != nil {
				return err
			}
			c.caughtUpAt = time.Now()
		}
	}

	if len(removed) > maxRemovedRanges {
		return errors.New("too many of its messages were deleted during the backup: run the backup when the stream is less busy")
	}
	s.Removed = removed.encode()
	return nil
}
