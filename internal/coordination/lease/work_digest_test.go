package lease

import (
	"fmt"
	"testing"
)

func digestOf(program uint32, names ...string) string {
	d := &workDigest{program: program, names: map[uint32]bool{}}
	for _, name := range names {
		d.add(name)
	}
	return d.String()
}

func TestWorkDigest(t *testing.T) {
	customers := func(first int) (names []string) {
		for i := range 2 * maxWorkNames {
			names = append(names, fmt.Sprint("election customer-", first+i))
		}
		return names
	}
	for _, tt := range []struct {
		name string
		a, b string
		same bool
	}{
		{"the same names in another order, and repeated", digestOf(1, "a", "b"), digestOf(1, "b", "a", "b"), true},
		{"a further name", digestOf(1, "a"), digestOf(1, "a", "b"), false},
		{"another program", digestOf(1, "a"), digestOf(2, "a"), false},
		{"many names from data", digestOf(1, customers(0)...), digestOf(1, customers(1000)...), true},
		{"many names and none", digestOf(1, customers(0)...), digestOf(1), false},
		{"the stored form: 1 plus the FNV-1a hash of a", digestOf(1, "a"), "e40c292d", true},
	} {
		if got := tt.a == tt.b; got != tt.same {
			t.Errorf("%s: %s == %s is %v, want %v", tt.name, tt.a, tt.b, got, tt.same)
		}
	}
}
