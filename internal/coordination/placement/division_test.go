package placement

import (
	"fmt"
	"testing"

	"github.com/natsfabric/natsfabric/internal/coordination/roster"
)

func TestDivisionOf(t *testing.T) {
	member := func(pid, zone string, workers int, given roster.Assignment) *roster.Member {
		return &roster.Member{PID: pid, Workers: workers, Zone: zone, Assignment: given}
	}
	for _, tt := range []struct {
		name, kind string
		units      int
		members    []*roster.Member
		want       string
	}{
		{"no members", "", 0, nil, "0 of 0 held, 0 reserved: []"},
		{"contiguous", "", 0, []*roster.Member{
			member("a", "", 2, roster.Assignment{}), member("b", "", 5, roster.Assignment{Evicted: true}), member("c", "", 0, roster.Assignment{}),
		}, "3 of 3 held, 0 reserved: [0-1  2]"},
		{"a member is absent", "", 0, []*roster.Member{
			member("a", "", 2, roster.Assignment{Away: true}), member("b", "", 1, roster.Assignment{}),
		}, "1 of 3 held, 2 reserved: [0-1 2]"},
		{"an index is moving", "strict", 3, []*roster.Member{
			member("a", "", 1, roster.Assignment{Slots: "0", Revoking: "1"}), member("b", "", 2, roster.Assignment{Slots: "2", Away: true}),
		}, "1 of 3 held, 1 reserved: [0 2]"},
		{"the worst zone counts", "zones", 4, []*roster.Member{
			member("a", "x", 1, roster.Assignment{Slots: "0-3"}), member("b", "y", 1, roster.Assignment{Slots: "0-2"}),
			member("c", "y", 1, roster.Assignment{Slots: "3", Away: true}), member("d", "y", 1, roster.Assignment{Slots: "garbage"}),
		}, "3 of 4 held, 1 reserved: [0-3 0-2 3 ]"},
	} {
		d := DivisionOf(&roster.View{Kind: tt.kind, Units: tt.units, Members: tt.members})
		var indices []string
		for _, p := range d.Parts {
			indices = append(indices, p.Indices)
		}
		if got := fmt.Sprintf("%d of %d held, %d reserved: %v", d.Held, d.Total, d.Reserved, indices); got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, got, tt.want)
		}
	}
}
