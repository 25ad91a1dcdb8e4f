package checkout

import (
	"maps"
	"slices"
	"testing"
)

func TestRemovedNames(t *testing.T) {
	const released = "\n## 1.0.0 (2027-01-01)\n\n### Removed\n\n- `a.Old`\n"
	for name, tt := range map[string]struct {
		unreleased string
		want       []string
	}{
		"only the part Removed counts": {
			unreleased: "\n### Added\n\n- `a.New`\n\n### Removed\n\n- `a.B`, `cmd --flag`\n\n### Fixed\n\n- `a.C`\n",
			want:       []string{"a.B", "cmd --flag"},
		},
		"the removals of a release count no more": {unreleased: "\n### Added\n\n- `a.New`\n"},
	} {
		got := slices.Sorted(maps.Keys(removedNames("# Changelog\n\n## Unreleased\n" + tt.unreleased + released)))
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
