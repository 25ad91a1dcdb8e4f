package consumerecord

import (
	"reflect"
	"testing"
)

func TestMerge(t *testing.T) {
	at := func(position uint64, pending ...PendingKey) (cur Cursor) {
		cur.SetPosition(position, pending)
		return cur
	}
	ada := func(seqs ...uint64) PendingKey { return PendingKey{Key: "ada", Seqs: seqs} }
	andMore := func(k PendingKey) PendingKey {
		k.More = true
		return k
	}
	failing := func(k PendingKey) PendingKey {
		k.Failures = 3
		return k
	}

	for _, tt := range []struct {
		name             string
		cur, other, want Cursor
	}{
		{"the other is behind", at(20), at(10, ada(5)), at(20)},
		{"the other is ahead", at(10, ada(5)), at(20), at(20)},
		{"the other is ahead, except for a key", at(10), at(20, ada(5, 15)), at(20, ada(15))},
		{"the other has all of a key", at(20, ada(5, 7)), at(10), at(20)},
		{"the other has the failing message", at(20, failing(ada(5, 15))), at(10), at(20, ada(15))},
		{"the other has all listed messages", at(20, andMore(ada(5, 7))), at(10), at(20, andMore(ada(11)))},
		{"the other has all unlisted messages", at(20, andMore(ada(5, 7))), at(20), at(20)},
		{"the other is further with a key", at(20, andMore(ada(5))), at(10, ada(8)), at(20, andMore(ada(8)))},
		{"both wait for one message", at(10, failing(ada(5))), at(20, ada(5, 15)), at(20, failing(ada(5, 15)))},
		{"retries", Cursor{Retried: []string{"a", "b"}}, Cursor{Retried: []string{"b", "c"}}, Cursor{Retried: []string{"a", "b", "c"}}},
		{
			"skips", at(10), Cursor{Seq: 20, SkipChanges: []SkipChange{{Seq: 3, Removed: true}, {Seq: 5}, {Seq: 15}}},
			Cursor{Seq: 20, SkipChanges: []SkipChange{{Seq: 3, Removed: true}, {Seq: 15}}},
		},
	} {
		got := tt.cur
		changed := got.Merge(tt.other)

		if !reflect.DeepEqual(got, tt.want) {
			t.Errorf("%s: got %+v, want %+v", tt.name, got, tt.want)
		}
		if want := !reflect.DeepEqual(tt.cur, tt.want); changed != want {
			t.Errorf("%s: Merge = %t, want %t", tt.name, changed, want)
		}
	}
}

// Three keys take turns in the stream. The merged cursor covers a message if and only if one of the
// two has covered it.
func FuzzMerge(f *testing.F) {
	f.Add(uint8(30), uint8(2), uint8(9), uint8(12), uint8(40), uint8(4))
	f.Add(uint8(8), uint8(40), uint8(1), uint8(25), uint8(3), uint8(20))
	keys := []string{"ada", "bob", "eve"}

	// The first keys are stuck from the given sequences on, and list two messages.
	cursor := func(position uint8, stuckFrom ...uint8) (cur Cursor) {
		var pending []PendingKey
		for i, from := range stuckFrom {
			first := uint64(from)/3*3 + 3 + uint64(i)
			pending = append(pending, PendingKey{Key: keys[i], Seqs: []uint64{first, first + 3}, More: first+6 <= uint64(position)})
		}
		cur.SetPosition(uint64(position), pending)
		return cur
	}

	f.Fuzz(func(t *testing.T, position, ada, bob, otherPosition, otherAda, otherBob uint8) {
		cur, other := cursor(position, ada, bob), cursor(otherPosition, otherAda, otherBob)
		merged := cur
		merged.Merge(other)

		for seq := uint64(1); seq < 300; seq++ {
			key := keys[seq%3]
			if got, want := merged.Covers(key, seq), cur.Covers(key, seq) || other.Covers(key, seq); got != want {
				t.Fatalf("%+v with %+v covers message %d: %t, want %t", cur, other, seq, got, want)
			}
		}
	})
}
