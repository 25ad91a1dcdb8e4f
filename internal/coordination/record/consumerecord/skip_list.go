package consumerecord

import (
	"slices"
	"time"
)

// A Skip describes a skipped message. consume.Skip has the same fields.
type Skip struct {
	Sequence uint64    `json:"seq"`
	Subject  string    `json:"subject"`
	Failure  string    `json:"failure"` // the text of the handler's last error
	Attempts int       `json:"attempts,omitempty"`
	Time     time.Time `json:"time,omitzero"` // when it was skipped
	// Requested is set if an operator caused the skip.
	Requested bool `json:"requested,omitempty"`
}

// A SkipList names the skipped messages of a partition that have not succeeded since. Only these may be redelivered on
// request, because the outputs of any other message would be stored twice. Its methods never change Seqs in place, so
// copies of a cursor may share it.
type SkipList struct {
	Seqs []uint64 `json:"seqs,omitempty"` // ascending
	// Any message up to Unlisted may have been skipped without being in Seqs: the list was full, or a release without the
	// list has stored the cursor. For such a message, a retry request is taken at its word.
	Unlisted uint64 `json:"unlisted,omitempty"`
}

// A SkipChange adds a message to a SkipList, or removes it because its retry has succeeded.
type SkipChange struct {
	Seq     uint64 `json:"seq"`
	Removed bool   `json:"removed,omitempty"`
}

func (l SkipList) MayContain(seq uint64) bool {
	_, listed := slices.BinarySearch(l.Seqs, seq)
	return listed || seq <= l.Unlisted
}

// Apply makes a change, and drops the oldest messages beyond limit. It is idempotent.
func (l *SkipList) Apply(change SkipChange, limit int) {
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

// SkippedMessages returns the skipped messages according to a cursor. Releases up to 0.3.0 store only their number and the last one.
func (cur *Cursor) SkippedMessages() (l SkipList) {
	if cur.Skipped != nil {
		l = *cur.Skipped
	} else if cur.Skips > 1 {
		l.Unlisted = cur.Position()
	}
	if cur.Skipped == nil && cur.Skip != nil {
		l.Seqs = []uint64{cur.Skip.Sequence}
	}
	// If the stream has lost its end, new messages get the sequences after the cursor.
	n, _ := slices.BinarySearch(l.Seqs, cur.Position()+1)
	l.Seqs, l.Unlisted = l.Seqs[:n], min(l.Unlisted, cur.Position())
	return l
}
