package embedded

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
)

func TestWhichSourcesLoseTheirIdentity(t *testing.T) {
	created := time.Unix(100, 0)
	old := oldStreams{"ORDERS": {Created: created, State: streamcopy.State{LastSeq: 20}}}
	for _, tt := range []struct {
		name, source string
		seq          uint64
		stored       time.Time
		want         bool
	}{
		{name: "it has the message", source: "ORDERS", seq: 20, stored: created, want: true},
		{name: "its replica is behind", source: "ORDERS", seq: 21, stored: created},
		{name: "it was recreated", source: "ORDERS", seq: 20, stored: created.Add(-time.Second)},
		{name: "it is not migrated", source: "OTHER", stored: created},
	} {
		if got := old.has(tt.source, tt.seq, tt.stored); got != tt.want {
			t.Errorf("%s: got %t, want %t", tt.name, got, tt.want)
		}
	}
}
