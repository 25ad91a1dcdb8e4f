package placement

import (
	"slices"
	"testing"
)

func TestSet(t *testing.T) {
	for _, tt := range []struct {
		spans []span
		want  Set
	}{
		{nil, ""},
		{[]span{{3, 1}}, "3"},
		{[]span{{7, 2}, {0, 4}}, "0-3,7-8"},
		{[]span{{0, 2}, {2, 1}, {1, 4}, {9, 1}}, "0-4,9"},
	} {
		got := setOfSpans(tt.spans)
		if got != tt.want || setOfSpans(got.spans()) != got {
			t.Errorf("setOfSpans(%v) = %q, again %q, want %q", tt.spans, got, setOfSpans(got.spans()), tt.want)
		}
	}
	for _, foreign := range []Set{"x", "1-", "-1", "3-1", "1-1", "1,1", "1,2", "5,3", "0-2147483647", "1 ", ",", "1,", "99999999999"} {
		if n := foreign.Count(); n != 0 || foreign.Has(1) || len(foreign.spans()) > 0 {
			t.Errorf("%q has %d indices, want none", foreign, n)
		}
	}
}

// FuzzSet: sets of small numbers behave like sets, and no text makes them panic.
func FuzzSet(f *testing.F) {
	f.Add([]byte{1, 2, 3, 9}, []byte{2, 9, 10}, "0-3,7")
	f.Add([]byte{}, []byte{0}, "4-4")
	f.Fuzz(func(t *testing.T, a, b []byte, text string) {
		of := func(bytes []byte) (Set, []int) {
			var spans []span
			var list []int
			for _, x := range bytes {
				spans, list = append(spans, span{int(x), 1}), append(list, int(x))
			}
			slices.Sort(list)
			return setOfSpans(spans), slices.Compact(list)
		}
		x, xs := of(a)
		y, ys := of(b)
		check := func(name string, got Set, keep func(i int) bool) {
			for i := range 256 {
				if got.Has(i) != keep(i) {
					t.Errorf("%q %s %q = %q: %d is wrong", x, name, y, got, i)
				}
			}
			if got != setOfSpans(got.spans()) || got.Count() != len(slices.Collect(got.All())) {
				t.Errorf("%q is not in its one form", got)
			}
		}
		inX := func(i int) bool { return slices.Contains(xs, i) }
		inY := func(i int) bool { return slices.Contains(ys, i) }
		check("is", x, inX)
		check("without", x.Without(y), func(i int) bool { return inX(i) && !inY(i) })
		check("both", x.Intersect(y), func(i int) bool { return inX(i) && inY(i) })
		check("and", x.Union(y), func(i int) bool { return inX(i) || inY(i) })
		low, rest := cutSpans(x.spans(), len(a)/2)
		if countSpans(low) != min(len(a)/2, len(xs)) || setOfSpans(append(low, rest...)) != x {
			t.Errorf("firstOf(%q, %d) = %v, %v", x, len(a)/2, low, rest)
		}
		s := Set(text)
		if got := setOfSpans(s.spans()); s.Count() > 0 && got.Count() != s.Count() {
			t.Errorf("%q has %d, written again %q has %d", s, s.Count(), got, got.Count())
		}
	})
}

func TestSetHasAllocatesNothing(t *testing.T) {
	s := Set("0-3,7,10-20")
	if got := testing.AllocsPerRun(10, func() { s.Has(15) }); got != 0 {
		t.Errorf("Has allocates %v times, want 0", got)
	}
}
