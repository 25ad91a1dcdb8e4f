package consumerecord

import (
	"slices"
	"testing"
)

// Records of release 0.2.0 are read as they were meant.
func TestParseCursorOfFirstRelease(t *testing.T) {
	for _, text := range []string{
		`{"stream":"ORDERS","created":"2026-01-01T00:00:00Z","key_token":2,"seq":111,"pid":"a"}`,
		`{"stream":"ORDERS","created":"2026-01-01T00:00:00Z","key_token":2,"seq":111,"pid":"a","last":120,"last_at":"2026-01-02T00:00:00Z","skips":1,"skip":{"seq":5,"subject":"orders.a","failure":"no"}}`,
	} {
		if cur, ok := ParseCursor([]byte(text)); !ok || !cur.Covers("a", 111) || cur.Covers("a", 112) || cur.PartitionCount() != 1024 || cur.Busy {
			t.Errorf("parseCursor(%s) = %+v, %v", text, cur, ok)
		}
	}
	if _, ok := ParseCursor([]byte(`{"stream":"ORDERS","seq":1,"upto":9,"open":[{"key":"a","seqs":[]}]}`)); ok {
		t.Error("an open key without messages is accepted")
	}
}

// A full list, or a cursor of an earlier release, leaves it open which of the older messages were skipped.
func TestSkipListUnlisted(t *testing.T) {
	var full SkipList
	for _, seq := range []uint64{3, 9, 6} {
		full.Apply(SkipChange{Seq: seq}, 2)
	}
	for _, tt := range []struct {
		name string
		r    Cursor
		want []uint64
	}{
		{"a full list", Cursor{Seq: 10, Skips: 3, Skipped: &full}, []uint64{1, 2, 3, 6, 9}},
		{"a stream that has lost its end", Cursor{Seq: 7, Skips: 3, Skipped: &full}, []uint64{1, 2, 3, 6}},
		{"one skip by 0.3.0", Cursor{Seq: 4, Skips: 1, Skip: &Skip{Sequence: 3}}, []uint64{3}},
		{"two skips by 0.3.0", Cursor{Seq: 4, Skips: 2, Skip: &Skip{Sequence: 3}}, []uint64{1, 2, 3, 4}},
	} {
		var got []uint64
		for seq := uint64(1); seq <= 10; seq++ {
			if tt.r.SkippedMessages().MayContain(seq) {
				got = append(got, seq)
			}
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: %v may be skipped, want %v", tt.name, got, tt.want)
		}
	}
}
