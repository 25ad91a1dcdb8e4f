package consume

import "slices"

// maxListedSkips is how many skipped messages a group remembers. Each partition has an equal share.
const maxListedSkips = 32768

// A skipList names the skipped messages of a partition that have not succeeded since. Only these may be redelivered on
// request, because the outputs of any other message would be stored twice. Its methods never change Seqs in place, so
// copies of a cursor may share it.
type skipList struct {
	Seqs []uint64 `json:"seqs,omitempty"` // ascending
	// Any message up to Unlisted may have been skipped without being in Seqs: the list was full, or a release without the
	// list has stored the cursor. For such a message, a retry request is taken at its word.
	Unlisted uint64 `json:"unlisted,omitempty"`
}

// A skipChange adds a message to a skipList, or removes it because its retry has succeeded.
type skipChange struct {
	Seq     uint64 `json:"seq"`
	Removed bool   `json:"removed,omitempty"`
}

func (l skipList) mayContain(seq uint64) bool {
	_, listed := slices.BinarySearch(l.Seqs, seq)
	return listed || seq <= l.Unlisted
}

// apply makes a change, and drops the oldest messages beyond limit. It is idempotent.
func (l *skipList) apply(change skipChange, limit int) {
	switch i, listed := slices.BinarySearch(l.Seqs, change.Seq); {
	case listed && change.Removed:
		l.Seqs = slices.Delete(slices.Clone(l.Seqs), i, i+1)
	case !listed && !change.Removed:
		l.Seqs = slices.Insert(slices.Clone(l.Seqs), i, change.Seq)
	}
	if excess := len(l.Seqs) - limit; excess > 0 {
		l.Unlisted, l.Seqs = max(l.Unlisted, l.Seqs[excess-1]), l.Seqs[excess:]
	}
}

// skipped returns the skipped messages according to a cursor. Releases up to 0.3.0 store only their number and the last one.
func (cur *cursor) skipped() (l skipList) {
	if cur.Skipped != nil {
		l = *cur.Skipped
	} else if cur.Skips > 1 {
		l.Unlisted = cur.upto()
	}
	if cur.Skipped == nil && cur.Skip != nil {
		l.Seqs = []uint64{cur.Skip.Sequence}
	}
	// If the stream has lost its end, new messages get the sequences after the cursor.
	n, _ := slices.BinarySearch(l.Seqs, cur.upto()+1)
	l.Seqs, l.Unlisted = l.Seqs[:n], min(l.Unlisted, cur.upto())
	return l
}

// A skipTracker maintains the skipList of a partition at its owner.
//
// With an output, a change takes effect when its message is committed. The list is too large for each cursor in the output
// stream, so that cursor carries only the changes that the cursor in the bucket does not have yet.
type skipTracker struct {
	list    skipList
	limit   int
	unsaved []skipChange
}

func newSkipTracker(cur cursor, partitions int) skipTracker {
	t := skipTracker{list: cur.skipped(), limit: max(1, maxListedSkips/partitions)}
	for _, change := range cur.SkipChanges {
		if change.Seq <= cur.upto() {
			t.apply(change)
		}
	}
	return t
}

// apply makes a change, unless it is the zero value.
func (t *skipTracker) apply(change skipChange) {
	if change.Seq != 0 {
		t.list.apply(change, t.limit)
		t.unsaved = append(t.unsaved, change)
	}
}

// changesWith returns the changes for the cursor that is committed together with results.
func (t *skipTracker) changesWith(results []handledMsg) []skipChange {
	changes := slices.Clone(t.unsaved)
	for _, h := range results {
		if h.skip.Seq != 0 {
			changes = append(changes, h.skip)
		}
	}
	return changes
}

// markSaved notes that the bucket has the first n unsaved changes.
func (t *skipTracker) markSaved(n int) { t.unsaved = t.unsaved[n:] }

// toStore returns the list for the cursor in the bucket, which counts skips messages.
func (t *skipTracker) toStore(skips uint64) *skipList {
	if len(t.list.Seqs) > 0 {
		return new(t.list)
	}
	if skips > 0 || t.list.Unlisted > 0 {
		return &skipList{Unlisted: t.list.Unlisted}
	}
	return nil
}
