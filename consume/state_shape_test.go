package consume

import (
	"encoding/json"
	"encoding/json/jsontext"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func shapeFor[T any](t *testing.T) *consumerecord.Shape {
	t.Helper()
	return shapeOf(reflect.TypeFor[T](), natstest.Must(newStateCodec[T]())(t).zero)
}

func shapeText[T any](t *testing.T) string {
	t.Helper()
	_, data := shapeFor[T](t).Encode("p")
	return string(data)
}

// A sealedTotal has no exported field.
type sealedTotal struct{ cents int }

func (s sealedTotal) MarshalJSON() ([]byte, error) {
	return json.Marshal(map[string]int{"cents": s.cents})
}

// The shape of a type must never change: see shapeOf.
func TestShapeOfAType(t *testing.T) {
	type tagged struct {
		total
		Cents   int            `json:"cents,omitzero"`
		Cache   int            `json:"-"`
		Unknown jsontext.Value `json:",embed"`
	}
	type tree struct {
		Next     *tree
		Children []tree
	}
	type mixed struct {
		Days map[string]*total
		At   time.Time
		Any  any
	}

	for name, tt := range map[string]struct{ got, want string }{
		"a number":                     {shapeText[int](t), `{}`},
		"tags and an embedded struct":  {shapeText[tagged](t), `{"fields":{"Orders":{},"cents":{}}}`},
		"fields in another order":      {shapeText[struct{ B, A int }](t), shapeText[struct{ A, B int }](t)},
		"a type that contains itself":  {shapeText[tree](t), `{"fields":{"Children":{"elements":{"up":2}},"Next":{"nullable":true,"up":1}}}`},
		"a marshaler with sealed data": {shapeText[sealedTotal](t), `{"fields":{"cents":{"open":true}},"open":true}`},
		"a map, a time and an interface": {
			shapeText[mixed](t), `{"fields":{"Any":{"nullable":true,"open":true},"At":{"open":true},"Days":{"elements":{"fields":{"Orders":{}},"nullable":true}}}}`,
		},
	} {
		if tt.got != tt.want {
			t.Errorf("%s: got %s, want %s", name, tt.got, tt.want)
		}
	}
}

func TestShapeOfAHugeTypeIsLimited(t *testing.T) {
	huge := reflect.TypeFor[int]()
	for range 8 {
		huge = reflect.StructOf([]reflect.StructField{{Name: "A", Type: huge}, {Name: "B", Type: huge}, {Name: "C", Type: huge}, {Name: "D", Type: huge}})
	}

	shape := shapeOf(huge, nil)

	if _, data := shape.Encode("p"); len(data) > 40*maxShapeParts {
		t.Errorf("the shape has %d bytes, want at most %d", len(data), 40*maxShapeParts)
	}
	if _, got := shape.At(slices.Repeat([]string{"D"}, 8)); got != consumerecord.Possible {
		t.Errorf("the presence of the last field is %v, want Possible", got)
	}
}

// lostOnErasure returns the fields that Later would miss after Former has erased a state.
func lostOnErasure[Former, Later any](t *testing.T, stored string) (names []string) {
	t.Helper()
	own, later := shapeFor[Former](t), shapeFor[Later](t)
	state := natstest.Must(natstest.Must(newStateCodec[Former]())(t).decode([]byte(stored)))(t)
	for _, field := range state.unknownFields() {
		for _, part := range field.lackedBy(own) {
			if part.mattersTo(later) {
				names = append(names, part.nameIn(own))
			}
		}
	}
	return names
}

func TestFieldsThatALaterReleaseWouldMiss(t *testing.T) {
	type bill struct{ Orders, Cents int }
	type optional struct{ Cents *int }
	type added struct {
		Bill  bill
		Count map[string]int
		List  []int
		At    time.Time
	}
	type omitted struct {
		Bill total `json:",omitzero"`
	}
	type formerTree struct{ Children []formerTree }
	type laterTree struct {
		Children []laterTree
		Cents    int
	}

	for name, tt := range map[string]struct{ got, want []string }{
		"a later field":                  {lostOnErasure[total, bill](t, `{"Cents":5}`), []string{"Cents"}},
		"that field in another case":     {lostOnErasure[total, bill](t, `{"cents":5}`), []string{"cents"}},
		"a later field that is zero":     {lostOnErasure[total, bill](t, `{"Cents":0}`), nil},
		"a field that both have removed": {lostOnErasure[total, bill](t, `{"Address":"x"}`), nil},
		"its name at another place":      {lostOnErasure[total, added](t, `{"Cents":5}`), nil},
		"a pointer to zero":              {lostOnErasure[total, optional](t, `{"Cents":0}`), []string{"Cents"}},
		"a nil pointer":                  {lostOnErasure[total, optional](t, `{"Cents":null}`), nil},
		"empty parts":                    {lostOnErasure[total, added](t, `{"Bill":{"Cents":0},"Count":{},"List":[],"At":"0001-01-01T00:00:00Z"}`), nil},
		"parts with content":             {lostOnErasure[total, added](t, `{"Bill":{"Cents":1},"Count":{"a":0},"List":[0]}`), []string{"Bill", "Count", "List"}},
		"the entry of a map":             {lostOnErasure[map[string]total, map[string]bill](t, `{"mon":{"Cents":5}}`), []string{"*.Cents"}},
		"a struct that the former omits": {lostOnErasure[omitted, added](t, `{"Bill":{"Orders":0,"Cents":5}}`), []string{"Bill.Cents"}},
		"what a marshaler has written":   {lostOnErasure[total, sealedTotal](t, `{"rare":5}`), []string{"rare"}},
		"deep inside a tree": {
			lostOnErasure[formerTree, laterTree](t, `{"Children":[{"Children":[{"Cents":5}]}]}`), []string{"Children.*.Children.*.Cents"},
		},
	} {
		if !slices.Equal(tt.got, tt.want) {
			t.Errorf("%s: got %q, want %q", name, tt.got, tt.want)
		}
	}
}
