package typed_test

import (
	"encoding/gob"
	"math/big"
	"math/rand"
	"net"
	"reflect"
	"testing"
	"testing/quick"
	"time"

	"github.com/natsfabric/natsfabric/fabric/typed"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

type (
	gobTree struct {
		_        int // gob skips this field and the next
		Ignored  func()
		When     time.Time
		Amount   *big.Int
		Addr     net.IP
		Children map[string]*gobTree
		Extra    map[string]any
	}
	gobPoint struct{ X, Y int }
)

// gobEncodings returns how many different encodings the value at v gets, and checks each.
func gobEncodings(t *testing.T, v any) int {
	t.Helper()
	encodings := map[string]bool{}
	for range 20 {
		data := natstest.Must(typed.Gob{}.Marshal(v))(t)
		encodings[string(data)] = true

		got := reflect.New(reflect.TypeOf(v).Elem()).Interface()
		natstest.Check(t, typed.Gob{}.Unmarshal(data, got))
		if !reflect.DeepEqual(got, v) {
			t.Fatalf("got %+v, want %+v", got, v)
		}
	}
	return len(encodings)
}

func TestGobGivesEqualValuesEqualBytes(t *testing.T) {
	leaf := &gobTree{
		When: time.Unix(100, 0).UTC(), Amount: big.NewInt(300), Addr: net.IP{200, 0, 0, 1},
		Extra: map[string]any{"a": 1, "b": "two", "c": nil, "d": 4.5, "e": []byte{200}},
	}
	for name, v := range map[string]any{
		"a map":           &map[string]int{"a": 1, "b": -200, "c": 3},
		"maps in a slice": &[]map[int]bool{{1: true, 2: false, 300: true}, {4: true, 5: true}},
		"a tree":          &gobTree{Children: map[string]*gobTree{"x": leaf, "y": leaf, "z": {}}},
	} {
		if got := gobEncodings(t, v); got != 1 {
			t.Errorf("%s has %d encodings, want 1", name, got)
		}
	}
}

// Type definitions interrupt such a value, so its entries must stay where they are.
func TestGobKeepsStructsInInterfaces(t *testing.T) {
	gob.Register(gobPoint{})
	gob.Register([]any{})
	gobEncodings(t, &map[string]any{"a": gobPoint{1, 2}, "b": gobPoint{3, 4}, "c": []any{gobPoint{5, 6}}, "d": 1})

	// The list's type is defined in advance, so the definition is inside an interface's value.
	type nested struct {
		List []any
		Map  map[string]any
	}
	gobEncodings(t, &nested{Map: map[string]any{"b": []any{gobPoint{1, 2}}, "a": []any{gobPoint{3, 4}}, "c": 1}})
}

// Sorting keeps every value, and leaves it one encoding.
func FuzzGobMaps(f *testing.F) {
	type entry struct {
		Bytes   [3]byte
		Complex complex64
		Float   float64
		Text    string
		Inner   map[int8]uint64
	}
	for seed := range int64(3) {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, seed int64) {
		random, _ := quick.Value(reflect.TypeFor[map[gobPoint]entry](), rand.New(rand.NewSource(seed)))
		v := random.Interface().(map[gobPoint]entry)
		if got := gobEncodings(t, &v); got != 1 {
			t.Errorf("%v has %d encodings, want 1", v, got)
		}
	})
}
