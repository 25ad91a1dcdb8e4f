package consumerecord

import (
	"reflect"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Later releases read these records. They must also give an equal shape the same subject.
func TestGoldenStateDescriptions(t *testing.T) {
	g := natstest.OpenGolden(t, "level6/consume_states.txt")
	shape := &Shape{Fields: map[string]*Shape{
		"Cents": {},
		"Days":  {Elements: &Shape{Open: true}},
		"Next":  {Nullable: true, Up: 1},
	}}

	subject, data := shape.Encode("p")
	g.Bytes("shape-subject", []byte(subject))
	if got, ok := ParseShape(g.Bytes("shape", data)); !ok || !reflect.DeepEqual(got, shape) {
		t.Errorf("%s is read as %+v, %t, want %+v", data, got, ok, shape)
	}

	g.Bytes("key-form-subject", []byte(KeyFormSubject("p")))
	checkParsed(t, g, "key-form", ParseKeyForm, KeyForm{
		Input: "ORDERS", KeyToken: 3, PublishedToken: 2, Numbers: []PartitionNumber{{Token: 2, Partitions: 8, Hashed: "1"}}, Subjects: []string{"orders.*.*.>"},
	})
}

// Any path can be looked up in a shape that ParseShape accepts.
func FuzzParseShape(f *testing.F) {
	for _, data := range []string{`null`, `{"up":1}`, `{"fields":{"a":null}}`, `{"fields":{"a":{"up":2}}}`, `{"elements":{"up":-1}}`, `{"elements":{"elements":{"up":2}}}`} {
		f.Add([]byte(data), "a.a.a")
	}
	f.Fuzz(func(t *testing.T, data []byte, path string) {
		shape, ok := ParseShape(data)
		if !ok {
			return
		}
		if got, _ := shape.At(strings.Split(path, ".")); got.Up != 0 {
			t.Errorf("%s has %+v at %s, want a shape without Up", data, got, path)
		}
	})
}
