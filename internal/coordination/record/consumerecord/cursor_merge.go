package consumerecord

import "slices"

// Merge makes cur, a cursor in the bucket, also cover the messages that other covers. Both must
// refer to the same messages of the stream. It reports whether the position has changed.
func (cur *Cursor) Merge(other Cursor) (changed bool) {
	before := *cur
	ahead, behind := before, other
	if other.Position() > before.Position() {
		ahead, behind = other, before
	}

	var pending []PendingKey
	for _, k := range ahead.Pending {
		k, ok := k.startingAt(behind.firstUnhandled(k.Key))
		if !ok {
			continue
		}
		if own, ok := before.pendingKey(k.Key); ok && own.Seqs[0] == k.Seqs[0] {
			k.KeyStatus = own.KeyStatus
			k.Straggler = own.Straggler
		}
		pending = append(pending, k)
	}
	cur.SetPosition(ahead.Position(), pending)

	for _, id := range other.Retried {
		if !slices.Contains(cur.Retried, id) {
			cur.Retried = append(cur.Retried, id)
		}
	}
	for _, change := range other.SkipChanges {
		// A message that cur has passed may have succeeded since it was skipped.
		if change.Removed || change.Seq > before.Seq {
			cur.SkipChanges = append(cur.SkipChanges, change)
		}
	}
	return !cur.SamePosition(before)
}

func (cur *Cursor) pendingKey(key string) (_ PendingKey, ok bool) {
	i := slices.IndexFunc(cur.Pending, func(k PendingKey) bool { return k.Key == key })
	if i < 0 {
		return PendingKey{}, false
	}
	return cur.Pending[i], true
}

// firstUnhandled returns the sequence before which all messages of a key are handled.
func (cur *Cursor) firstUnhandled(key string) uint64 {
	if k, ok := cur.pendingKey(key); ok {
		return k.Seqs[0]
	}
	return cur.Position() + 1
}

// startingAt returns the key without its messages before seq. ok is false if none can be left.
func (pk PendingKey) startingAt(seq uint64) (rest PendingKey, ok bool) {
	handled, _ := slices.BinarySearch(pk.Seqs, seq)
	if handled == 0 {
		return pk, true
	}

	rest = PendingKey{Key: pk.Key, Seqs: pk.Seqs[handled:], More: pk.More}
	if len(rest.Seqs) == 0 && rest.More {
		rest.Seqs = []uint64{seq} // it may belong to another key, which the worker then detects
	}
	return rest, len(rest.Seqs) > 0
}
