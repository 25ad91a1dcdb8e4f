package doctor

import (
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
)

func TestUpdateText(t *testing.T) {
	old, built, next := lease.SessionRecord{PID: "old"}, lease.SessionRecord{PID: "built", Level: 2}, lease.SessionRecord{PID: "next", Level: 3, Version: "v0.3.0"}
	for _, tt := range []struct {
		fabric  int
		alive   []lease.SessionRecord
		text    string
		next    string
		pending bool
	}{
		{1, nil, "the fabric is at protocol level 1", "", false},
		{1, []lease.SessionRecord{old}, "the fabric and all its members are at level 1", "", false},
		{1, []lease.SessionRecord{old, built}, "but not old (level 1)", "roll it back", true},
		{1, []lease.SessionRecord{built}, "all members run", "rolled back; once you no longer need that: fabric-node fabric edit --level 2 -k shop", false},
		{2, []lease.SessionRecord{next, built}, "support level 3, but not built (level 2)", "do not start another", true},
		{3, []lease.SessionRecord{next}, "all its members are at level 3", "", false},
	} {
		text, next, pending := releasesOf(tt.fabric, tt.alive).Update(advice.Target{Cluster: "shop"})
		if !strings.Contains(text, tt.text) || !strings.Contains(next, tt.next) || (next == "") != (tt.next == "") || pending != tt.pending {
			t.Errorf("update() of level %d and %d members = %q, %q, %t; want %q, %q, %t", tt.fabric, len(tt.alive), text, next, pending, tt.text, tt.next, tt.pending)
		}
	}
}
