package valuerecord

import "testing"

func TestLabels(t *testing.T) {
	for label, want := range map[string]Summary{
		"7 5":       {Base: 7, Exists: true, Size: 5},
		"7 0":       {Base: 7, Exists: true},
		"0 deleted": {},
	} {
		if got := want.Label(); got != label {
			t.Errorf("the label of %+v is %q, want %q", want, got, label)
		}
		if got, ok := ParseLabel(label + " a later field"); !ok || got != want {
			t.Errorf("ParseLabel(%q) = %+v, %v; want %+v", label, got, ok, want)
		}
	}

	for _, label := range []string{"", "7", "x 5", "7 x", "7 -1", "7 65537"} {
		if got, ok := ParseLabel(label); ok {
			t.Errorf("ParseLabel(%q) = %+v, want no summary", label, got)
		}
	}
}
