package backup

import (
	"testing"
	"time"
)

func TestContinues(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	before := Stream{Messages: 5, FirstSeq: 1, FirstTime: at(1), LastSeq: 5, LastTime: at(5)}
	for _, tt := range []struct {
		name string
		now  Stream
		want bool
	}{
		{"unchanged", before, true},
		{"all expired", Stream{LastSeq: 5}, true},
		{"only newer messages", Stream{Messages: 1, FirstSeq: 6, FirstTime: at(6), LastSeq: 6}, true},
		{"recreated", Stream{Created: at(6), LastSeq: 9}, false},
		{"rolled back", Stream{Messages: 4, FirstSeq: 1, FirstTime: at(1), LastSeq: 4}, false},
		{"refilled after a lost disk", Stream{Messages: 9, FirstSeq: 1, FirstTime: at(6), LastSeq: 9}, false},
		{"a bucket without old records", Stream{Name: bucketStream, Messages: 1, FirstSeq: 6, FirstTime: at(6), LastSeq: 6}, false},
	} {
		before.Name = tt.now.Name
		next := Manifest{Streams: []*Stream{&tt.now}}
		if got := next.continues(&Manifest{Streams: []*Stream{&before}}); got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}
