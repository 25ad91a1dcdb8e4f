package doctor

import (
	"slices"
	"testing"
)

func TestBrokenLinks(t *testing.T) {
	for what, tt := range map[string]struct {
		table routeTable
		want  []link
	}{
		"all routes":               {routeTable{"a": {"b", "c"}, "b": {"a", "c"}, "c": {"a", "b", "b"}}, nil},
		"a server alone":           {routeTable{"a": nil}, nil},
		"a server is down":         {routeTable{"a": {"b"}, "b": {"a"}}, nil},
		"a server is frozen":       {routeTable{"a": {"b", "c"}, "b": {"a", "c"}}, nil},
		"seen from the middle":     {routeTable{"a": {"b"}, "b": {"a", "c"}, "c": {"b"}}, []link{{"a", "c"}}},
		"seen from an end":         {routeTable{"c": {"b"}, "b": {"a", "c"}}, []link{{"a", "c"}}},
		"only one end has noticed": {routeTable{"a": {"b", "c"}, "b": {"a", "c"}, "c": {"b"}}, []link{{"a", "c"}}},
		"two links of five servers": {
			routeTable{"a": {"b", "c"}, "b": {"a", "c", "d", "e"}, "c": {"a", "b", "d", "e"}}, []link{{"a", "d"}, {"a", "e"}},
		},
	} {
		if got := tt.table.brokenLinks(); !slices.Equal(got, tt.want) {
			t.Errorf("%s: the broken links of %v are %v, want %v", what, tt.table, got, tt.want)
		}
	}
}
