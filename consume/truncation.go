package consume

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// A newest is the newest message of the stream that a member has read. In a power cut, a server that does not sync each
// write can lose the stream's last messages. New messages then get their sequences, and the time tells the new ones
// from the lost ones.
type newest struct {
	Last   uint64    `json:"last,omitempty"`
	LastAt time.Time `json:"last_at,omitzero"`
}

func (n *newest) read(m *Message) {
	if m.Sequence > n.Last {
		*n = newest{m.Sequence, m.Time.UTC()}
	}
}

// intact is the result of kept for a stream that has lost nothing.
const intact = math.MaxUint64

// kept returns, for each element of list, up to which sequence the stream still has the messages that it had when that
// element was read.
func (l *lookup) kept(ctx context.Context, info *jetstream.StreamInfo, list ...newest) (map[newest]uint64, error) {
	state, upto := info.State, map[newest]uint64{}
	var seqs []uint64
	for _, n := range list {
		if n.Last == 0 || n.Last < state.FirstSeq || n.Last == state.LastSeq && n.LastAt.Equal(state.LastTime) {
			upto[n] = intact
		} else {
			seqs = append(seqs, n.Last)
		}
	}
	times, err := l.timestamps(ctx, seqs)
	if err != nil {
		return nil, err
	}
	for _, n := range list {
		if _, done := upto[n]; done {
			continue
		}
		at, exists := times[n.Last]
		if at.Equal(n.LastAt) {
			upto[n] = intact
		} else if upto[n], err = l.truncatedAt(ctx, n, exists); err != nil {
			return nil, err
		}
	}
	return upto, nil
}

// timestamps returns when the stream stored the messages with these sequences. Messages that it does not have are left out.
// One consumer serves all sequences that are close to each other.
func (l *lookup) timestamps(ctx context.Context, seqs []uint64) (map[uint64]time.Time, error) {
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

// truncatedAt is kept for a message that the stream no longer has. replaced says that another message has its sequence.
func (l *lookup) truncatedAt(ctx context.Context, n newest, replaced bool) (upto uint64, err error) {
	after, err := l.headerSince(ctx, n.LastAt.Add(1))
	switch {
	case err != nil:
		return 0, err
	case after != nil && after.Sequence <= n.Last:
		if !replaced {
			if back, err := l.wentBack(ctx, n, after); back || err != nil {
				return intact, err
			}
		}
		return after.Sequence - 1, nil
	case replaced: // the server's clock has gone back, so only this message is known to be another
		return n.Last - 1, nil
	}
	return intact, nil // the message was deleted, or nothing has come in its place
}

// wentBack reports whether the server's clock has gone back near n, a message that the stream does not have any more. The
// times of its neighbours show that. m is a message before n with a later time: it may have come after a power cut, or
// before the clock went back.
func (l *lookup) wentBack(ctx context.Context, n newest, m *Message) (bool, error) {
	for end := n.Last; m.Sequence+1 < end; { // look for the last message before n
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
	next, _, err := l.headerFrom(ctx, n.Last+1)
	return !m.Time.After(n.LastAt) || next != nil && next.Time.Before(m.Time), err
}
