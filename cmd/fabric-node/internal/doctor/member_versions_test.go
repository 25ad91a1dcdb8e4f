package doctor

import (
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/advice"
	"github.com/natsfabric/natsfabric/internal/lease"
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
		{1, nil, "the fabric speaks level 1", "", false},
		{1, []lease.SessionRecord{old}, "the fabric and all its members speak level 1", "", false},
		{1, []lease.SessionRecord{old, built}, "not yet old (level 1)", "take it back", true},
		{1, []lease.SessionRecord{built}, "all members run", "can be taken back; when nobody will go back: fabric-node repair --level 2 -k shop", false},
		{2, []lease.SessionRecord{next, built}, "speak level 3, and not yet built (level 2)", "begin no further one", true},
		{3, []lease.SessionRecord{next}, "all its members speak level 3", "", false},
	} {
		text, next, pending := releasesOf(tt.fabric, tt.alive).Update(advice.Target{Cluster: "shop"})
		if !strings.Contains(text, tt.text) || !strings.Contains(next, tt.next) || (next == "") != (tt.next == "") || pending != tt.pending {
			t.Errorf("update() of level %d and %d members = %q, %q, %t; want %q, %q, %t", tt.fabric, len(tt.alive), text, next, pending, tt.text, tt.next, tt.pending)
		}
	}
}
