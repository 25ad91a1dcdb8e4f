package consumerecord

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// cursorAt returns a cursor at pos, whose only pending key has the given messages.
func cursorAt(pos uint64, pending ...uint64) Cursor {
	var cur Cursor
	cur.SetPosition(pos, []PendingKey{{Key: "a", Seqs: pending}})
	return cur
}

func TestBacklogAtMost(t *testing.T) {
	whole := jetstream.StreamState{Msgs: 10, FirstSeq: 1, LastSeq: 10}
	trimmed := jetstream.StreamState{Msgs: 3, FirstSeq: 8, LastSeq: 10}
	withHoles := jetstream.StreamState{Msgs: 8, FirstSeq: 1, LastSeq: 10, NumDeleted: 2}
	someSubjects := &Filter{Subjects: []string{"orders.new"}}

	for name, tt := range map[string]struct {
		cursors []Cursor
		state   jetstream.StreamState
		filter  *Filter
		want    uint64
		exact   bool
	}{
		"an empty stream":                   {[]Cursor{{}, {}}, jetstream.StreamState{}, nil, 0, true},
		"all handled":                       {[]Cursor{cursorAt(10), cursorAt(10)}, whole, nil, 0, true},
		"pending and unread messages":       {[]Cursor{cursorAt(7, 2, 3), cursorAt(7)}, whole, nil, 5, true},
		"one partition is a message behind": {[]Cursor{cursorAt(10), cursorAt(9)}, whole, nil, 1, false},
		"a cursor was never saved":          {[]Cursor{cursorAt(10, 9, 10), {}}, whole, nil, 10, false},
		"pending messages count once":       {[]Cursor{cursorAt(10, 9, 10), cursorAt(8)}, whole, nil, 2, true},
		"the stream has deleted its start":  {[]Cursor{cursorAt(2), cursorAt(4)}, trimmed, nil, 3, true},
		"the stream has holes":              {[]Cursor{cursorAt(5), cursorAt(5)}, withHoles, nil, 5, false},
		"a filter and unread messages":      {[]Cursor{cursorAt(7), cursorAt(7)}, whole, someSubjects, 3, false},
		"a filter and only pending ones":    {[]Cursor{cursorAt(10, 4), cursorAt(10)}, whole, someSubjects, 1, true},
	} {
		backlog := BacklogOf(tt.cursors)
		if got, exact := backlog.AtMost(tt.state, tt.filter); got != tt.want || exact != tt.exact {
			t.Errorf("%s: AtMost = %d, %t, want %d, %t", name, got, exact, tt.want, tt.exact)
		}
	}
}

func TestDelayOfAPostponedKeyIsNoLag(t *testing.T) {
	stored := time.Date(2027, 3, 1, 0, 0, 0, 0, time.UTC)
	due := stored.Add(time.Hour)
	cur := cursorAt(1, 1)
	cur.Pending[0].KeyStatus = KeyStatus{MsgTime: stored, PostponedAt: stored, PostponedUntil: due}
	backlog := BacklogOf([]Cursor{cur})

	if got := backlog.LagBegin(due.Add(-time.Minute)); !got.IsZero() {
		t.Errorf("during the delay, LagBegin = %v, want zero", got)
	}
	if got := backlog.LagBegin(due.Add(time.Minute)); !got.Equal(due) {
		t.Errorf("after the delay, LagBegin = %v, want %v", got, due)
	}
}

// AtMost is never below the number of unhandled messages, and equals that number if it says so. Each
// byte of messages gives the partition of a message, and whether its key is pending.
func FuzzBacklogAtMost(f *testing.F) {
	f.Add([]byte{0, 1, 2, 3, 2, 0}, uint8(6), uint8(0))
	f.Add([]byte{0, 3, 1, 1}, uint8(3), uint8(3))
	f.Fuzz(func(t *testing.T, messages []byte, first, second uint8) {
		last := uint64(len(messages))
		positions := [2]uint64{min(uint64(first), last), min(uint64(second), last)}
		var pending [2][]uint64
		var unhandled uint64
		for i, m := range messages {
			seq, part, isPending := uint64(i+1), m&1, m&2 != 0
			if isPending {
				pending[part] = append(pending[part], seq)
			}
			if isPending || seq > positions[part] {
				unhandled++
			}
		}

		cursors := []Cursor{cursorAt(positions[0], pending[0]...), cursorAt(positions[1], pending[1]...)}
		backlog := BacklogOf(cursors)
		got, exact := backlog.AtMost(jetstream.StreamState{Msgs: last, FirstSeq: min(last, 1), LastSeq: last}, nil)

		if got < unhandled || exact && got != unhandled {
			t.Errorf("for %+v, AtMost = %d, %t, but %d messages are unhandled", cursors, got, exact, unhandled)
		}
	})
}
