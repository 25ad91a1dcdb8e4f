package consume

import (
	"slices"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
)

// maxListedSkips is how many skipped messages a group remembers. Each partition has an equal share.
const maxListedSkips = 32768

// A skipTracker maintains the SkipList of a partition at its owner.
//
// With an output, a change takes effect when its message is committed. The list is too large for each cursor in the output
// stream, so that cursor carries only the changes that the cursor in the bucket does not have yet.
type skipTracker struct {
	list    consumerecord.SkipList
	limit   int
	unsaved []consumerecord.SkipChange
}

func newSkipTracker(cur consumerecord.Cursor, partitions int) skipTracker {
	t := skipTracker{list: cur.SkippedMessages(), limit: max(1, maxListedSkips/partitions)}
	for _, change := range cur.SkipChanges {
		if change.Seq <= cur.Position() {
			t.apply(change)
		}
	}
	return t
}

// apply makes a change, unless it is the zero value.
func (t *skipTracker) apply(change consumerecord.SkipChange) {
	if change.Seq != 0 {
		t.list.Apply(change, t.limit)
		t.unsaved = append(t.unsaved, change)
	}
}

// changesWith returns the changes for the cursor that is committed together with results.
func (t *skipTracker) changesWith(results []handledMsg) []consumerecord.SkipChange {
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
func (t *skipTracker) toStore(skips uint64) *consumerecord.SkipList {
	if len(t.list.Seqs) > 0 {
		return new(t.list)
	}
	if skips > 0 || t.list.Unlisted > 0 {
		return &consumerecord.SkipList{Unlisted: t.list.Unlisted}
	}
	return nil
}
