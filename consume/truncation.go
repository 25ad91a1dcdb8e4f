package consume

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
)

// notTruncated is the result of intactUpTo for a stream that has lost nothing.
const notTruncated = math.MaxUint64

// mayReuseSequence reports whether m was stored after tail, although its sequence is not higher.
// Either the stream has lost its end, or the server's clock has gone back; intactUpTo tells which.
// Once the clock is known to be the cause, the result is false. The caller holds c.mu.
func (c *Consumer) mayReuseSequence(m *Message, tail consumerecord.StreamTail) bool {
	return c.clockWentBackBefore <= m.Sequence && m.Sequence <= tail.Last && m.Time.After(tail.LastAt)
}

// intactUpTo returns, for each tail in list, up to which sequence the stream still has the messages that it
// had when that tail was read.
func (l *messageLookup) intactUpTo(ctx context.Context, info *jetstream.StreamInfo, list ...consumerecord.StreamTail) (map[consumerecord.StreamTail]uint64, error) {
	state, upto := info.State, map[consumerecord.StreamTail]uint64{}
	var seqs []uint64
	for _, tail := range list {
		switch {
		case tail.Last == 0 || tail.Last < state.FirstSeq:
			upto[tail] = notTruncated // nothing was read, or the stream has deleted all of it
		case tail.Last == state.LastSeq && tail.LastAt.Equal(state.LastTime):
			upto[tail] = notTruncated // the stream still ends with that message
		default:
			seqs = append(seqs, tail.Last)
		}
	}
	times, err := l.timestamps(ctx, seqs)
	if err != nil {
		return nil, err
	}
	for _, tail := range list {
		if _, done := upto[tail]; done {
			continue
		}
		at, exists := times[tail.Last]
		if at.Equal(tail.LastAt) {
			upto[tail] = notTruncated
			continue
		}
		upto[tail], err = l.intactUpToMissingTail(ctx, tail, exists)
		if err != nil {
			return nil, err
		}
	}
	return upto, nil
}

// timestamps returns when the stream stored the messages with these sequences. Messages that it does not have are left out.
// One consumer serves all sequences that are close to each other.
func (l *messageLookup) timestamps(ctx context.Context, seqs []uint64) (map[uint64]time.Time, error) {
	times := map[uint64]time.Time{}
	if len(seqs) == 0 {
		return times, nil
	}
	release, err := l.acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	for slices.Sort(seqs); len(seqs) > 0; {
		before := len(seqs)
		batch := int(min(seqs[before-1]-seqs[0]+1, probeMessages))
		_, err := l.read(ctx, jetstream.ConsumerConfig{OptStartSeq: seqs[0], HeadersOnly: true}, batch, func(m *Message) bool {
			for ; len(seqs) > 0 && seqs[0] <= m.Sequence; seqs = seqs[1:] {
				times[m.Sequence] = m.Time
			}
			return len(seqs) > 0 && seqs[0]-m.Sequence <= probeMessages
		})
		if err != nil || len(seqs) == before { // the stream has no further message
			return times, err
		}
	}
	return times, nil
}

// intactUpToMissingTail is intactUpTo for a tail whose message the stream no longer has. replaced says that another
// message has its sequence.
func (l *messageLookup) intactUpToMissingTail(ctx context.Context, tail consumerecord.StreamTail, replaced bool) (upto uint64, err error) {
	after, err := l.headerSince(ctx, tail.LastAt.Add(1))
	switch {
	case err != nil:
		return 0, err
	case after != nil && after.Sequence <= tail.Last:
		if !replaced {
			if back, err := l.clockWentBack(ctx, tail, after); back || err != nil {
				return notTruncated, err
			}
		}
		return after.Sequence - 1, nil
	case replaced: // the server's clock has gone back, so only this message is known to be another
		return tail.Last - 1, nil
	}
	return notTruncated, nil // the message was deleted, or nothing has come in its place
}

// clockWentBack reports whether the server's clock has gone back near tail, whose message the stream no
// longer has. The timestamps of its neighbors show that. m is a message before tail with a later timestamp:
// it was stored either after a power cut, or before the clock went back.
func (l *messageLookup) clockWentBack(ctx context.Context, tail consumerecord.StreamTail, m *Message) (bool, error) {
	for end := tail.Last; m.Sequence+1 < end; { // binary search for the last message before tail
		middle := m.Sequence + (end-m.Sequence)/2
		next, _, err := l.headerFrom(ctx, middle)
		switch {
		case err != nil:
			return false, err
		case next == nil || next.Sequence >= end:
			end = middle
		default:
			m = next
		}
	}
	next, _, err := l.headerFrom(ctx, tail.Last+1)
	return !m.Time.After(tail.LastAt) || next != nil && next.Time.Before(m.Time), err
}
