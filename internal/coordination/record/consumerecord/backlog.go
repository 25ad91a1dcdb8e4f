package consumerecord

import (
	"cmp"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// CrashedText is the text of consume.ErrCrashed.
const CrashedText = "consume: the process crashed while it handled the message"

// A Backlog is what the cursors of a group say about its unhandled messages. Cursors list only the
// pending keys. To count the messages after the cursors, a caller reads their headers, or gets a
// bound from [Backlog.AtMost].
type Backlog struct {
	Partitions []PartitionBacklog // one for each cursor
	Pending    uint64             // how many messages of pending keys are not handled
	Stuck      []Stuck            // the oldest message first
	Postponed  []Postponed        // the oldest message first

	// MinPosition and MaxPosition are the lowest and the highest [Cursor.Position]. The messages
	// between them may be handled or not, depending on their partitions.
	MinPosition, MaxPosition uint64

	handledUpTo uint64 // all messages up to this sequence are handled
	pendingKeys []PendingKey
}

// A PartitionBacklog describes the pending keys of one partition.
type PartitionBacklog struct {
	Pending uint64    // how many of their messages are not handled
	Key     string    // the key of the first such message
	Oldest  time.Time // when the stream stored that message
}

// BacklogOf returns the backlog of a group, given a cursor for each partition.
func BacklogOf(cursors []Cursor) Backlog {
	var b Backlog
	if len(cursors) > 0 {
		b.MinPosition = cursors[0].Position()
		b.handledUpTo = cursors[0].Seq
	}
	for _, cur := range cursors {
		b.add(cur)
	}

	slices.SortFunc(b.Stuck, func(x, y Stuck) int { return cmp.Compare(x.Sequence, y.Sequence) })
	slices.SortFunc(b.Postponed, func(x, y Postponed) int { return cmp.Compare(x.Sequence, y.Sequence) })
	return b
}

func (b *Backlog) add(cur Cursor) {
	cur.Pending = slices.Clone(cur.Pending) // the caller's cursor must not change
	cur.EndCrashedPostponements()

	var part PartitionBacklog
	for i, k := range cur.Pending {
		if i == 0 {
			part.Key, part.Oldest = k.Key, k.MsgTime
		}
		part.Pending += max(k.Waiting, uint64(len(k.Seqs)))
		if k.IsPostponed() {
			b.Postponed = append(b.Postponed, Postponed{
				Key: k.Key, Sequence: k.Seqs[0], Since: k.PostponedAt, Until: k.PostponedUntil, Waiting: k.Waiting,
			})
		}
	}

	b.Partitions = append(b.Partitions, part)
	b.Pending += part.Pending
	b.Stuck = append(b.Stuck, cur.stuckKeys()...)
	b.MinPosition = min(b.MinPosition, cur.Position())
	b.MaxPosition = max(b.MaxPosition, cur.Position())
	b.handledUpTo = min(b.handledUpTo, cur.Seq)
	b.pendingKeys = append(b.pendingKeys, cur.Pending...)
}

// AtMost returns an upper bound for the unhandled messages of a stream with the given state, and
// whether the bound is also their number. filter is that of the group.
//
// The bound is exact if the group reads all subjects, and all cursors have one position, as after
// the last member has left in good order. A running member rarely saves the cursor of a partition
// without messages, so after a crash the bound includes messages that the group has handled.
func (b *Backlog) AtMost(state jetstream.StreamState, filter *Filter) (n uint64, exact bool) {
	n = min(b.Pending+SequencesAfter(state, b.MinPosition), SequencesAfter(state, b.handledUpTo), state.Msgs)

	atLeast := b.Pending
	if len(filter.AllSubjects()) == 0 {
		unread := SequencesAfter(state, b.MaxPosition)
		atLeast += unread - min(unread, uint64(max(state.NumDeleted, 0)))
	}
	return n, n <= atLeast
}

// LagBegin returns since when the oldest message of the pending keys counts as lag, or zero if
// none does. A delay that a handler has asked for is no lag. now is on the server's clock.
func (b *Backlog) LagBegin(now time.Time) (oldest time.Time) {
	for _, k := range b.pendingKeys {
		begin := k.MsgTime
		if k.IsPostponed() {
			begin = k.PostponedUntil
		}
		isLag := !begin.IsZero() && !begin.After(now)
		if isLag && (oldest.IsZero() || begin.Before(oldest)) {
			oldest = begin
		}
	}
	return oldest
}

// SequencesAfter returns how many sequences a stream has after pos. It counts deleted messages only
// if the stream still has an earlier message.
func SequencesAfter(state jetstream.StreamState, pos uint64) uint64 {
	if state.FirstSeq > 0 {
		pos = max(pos, state.FirstSeq-1)
	}
	return state.LastSeq - min(state.LastSeq, pos)
}

// stuckKeys returns the stuck keys that the cursor lists.
func (cur *Cursor) stuckKeys() []Stuck {
	suspects := map[uint64]InflightMsg{}
	for _, inflight := range cur.Inflight {
		if inflight.Crashes > 0 && inflight.Key != "" {
			suspects[inflight.Seq] = inflight
		}
	}

	list := slices.Clone(cur.StuckRedeliveries)
	for _, k := range cur.Pending {
		isListed := slices.ContainsFunc(cur.StuckRedeliveries, func(other Stuck) bool { return other.Key == k.Key })
		if !k.Since.IsZero() && !isListed {
			list = append(list, NewStuck(k.Key, k.Seqs[0], k.KeyStatus, suspects[k.Seqs[0]]))
			delete(suspects, k.Seqs[0])
		} else if k.IsPostponed() { // the handler has returned since the crash
			delete(suspects, k.Seqs[0])
		}
	}
	for _, inflight := range suspects {
		list = append(list, NewStuck(inflight.Key, inflight.Seq, KeyStatus{}, inflight))
	}
	return list
}

// NewStuck describes a key that is stuck at the message seq. inflight is zero unless that message
// was at a handler in a crash.
func NewStuck(key string, seq uint64, status KeyStatus, inflight InflightMsg) Stuck {
	k := Stuck{
		Key: key, Sequence: seq, Attempts: max(1, status.Failures+inflight.Crashes), Crashes: inflight.Crashes,
		Since: status.Since.UTC(), Failure: status.Failure, Waiting: status.Waiting,
	}
	if inflight.Crashes > 0 && status.Failures == 0 {
		k.Since, k.Failure = inflight.Since, CrashedText
	}
	return k
}
