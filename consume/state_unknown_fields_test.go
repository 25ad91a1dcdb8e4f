package consume

import (
	"encoding/json/jsontext"
	"strings"
	"testing"
)

func TestDerivedFieldsAreFoundAtAnyDepth(t *testing.T) {
	for _, test := range []struct{ name, stored, known, want string }{
		{"none", `{"U":[1],"A":{"B":1,"U":2},"V":3}`, `{"A":{"B":2}}`, `{"U":[1],"A":{"B":1,"U":2},"V":3}`},
		{"another order", `{"B":1,"A":2}`, `{"A":2,"B":1}`, `{"B":1,"A":2}`},
		{"in the last element", `[{"A":1,"U":1},{"U":1}]`, `[{"A":1},{"A":2}]`, `[{"A":1,"U":1},{"U":1,"A":2}]`},
		{"after an object", `{"A":{"B":1,"C":2}}`, `{"A":{"B":1},"C":3}`, `{"A":{"B":1,"C":2},"C":3}`},
		{"after a longer list", `{"A":[1,2],"B":{}}`, `{"A":[1],"B":{"C":1}}`, `{"A":[1,2],"B":{"C":1}}`},
		{"after a shorter list", `{"A":[1],"B":{}}`, `{"A":[1,2],"B":{"C":1}}`, `{"A":[1],"B":{"C":1}}`},
		{"after another kind", `{"A":[{"B":1}]}`, `{"A":1,"B":1}`, `{"A":[{"B":1}],"B":1}`},
		{"the name as a value", `{"U":"A","V":1}`, `{"A":1}`, `{"U":"A","V":1,"A":1}`},
		{"the name further inside", `{"U":{"A":1}}`, `{"A":1}`, `{"U":{"A":1},"A":1}`},
	} {
		t.Run(test.name, func(t *testing.T) {
			if got := withDerivedFields(jsontext.Value(test.stored), jsontext.Value(test.known)); string(got) != test.want {
				t.Errorf("got %s, want %s", got, test.want)
			}
		})
	}
}

// After a rollback, each message of a key pays for this search.
func TestSearchForDerivedFieldsDoesNotCopyEntries(t *testing.T) {
	const entries = 100
	list := func(entry string) jsontext.Value {
		return jsontext.Value("[" + strings.Repeat(entry+",", entries-1) + entry + "]")
	}
	stored, known := list(`{"Name":"a","Color":"red","Count":1}`), list(`{"Name":"a","Count":1}`)

	if n := testing.AllocsPerRun(3, func() { withDerivedFields(stored, known) }); n >= entries {
		t.Errorf("%v allocations for %d entries", n, entries)
	}
}
