package channel

import (
	"bytes"
	"encoding/gob"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// The Type of every envelope begins with one of these letters.
const (
	toOne = 'C'
	toAll = 'B'
)

const (
	kindString = 's'
	kindBytes  = 'b'
	kindNil    = 'n'
	kindGob    = 'g'
	kindJSON   = 'j'
)

// basicTypes are the types that arrive unchanged without registration, as in gob. Their indices in this
// list are sent on the wire, so new types must be appended. There may be at most 36.
var basicTypes = [...]reflect.Type{
	reflect.TypeFor[bool](), reflect.TypeFor[int](), reflect.TypeFor[int8](), reflect.TypeFor[int16](),
	reflect.TypeFor[int32](), reflect.TypeFor[int64](), reflect.TypeFor[uint](), reflect.TypeFor[uint8](),
	reflect.TypeFor[uint16](), reflect.TypeFor[uint32](), reflect.TypeFor[uint64](), reflect.TypeFor[float32](),
	reflect.TypeFor[float64](), reflect.TypeFor[[]bool](), reflect.TypeFor[[]int](), reflect.TypeFor[[]int8](),
	reflect.TypeFor[[]int16](), reflect.TypeFor[[]int32](), reflect.TypeFor[[]int64](), reflect.TypeFor[[]uint](),
	reflect.TypeFor[[]uint16](), reflect.TypeFor[[]uint32](), reflect.TypeFor[[]uint64](), reflect.TypeFor[[]float32](),
	reflect.TypeFor[[]float64](), reflect.TypeFor[[]string](), reflect.TypeFor[map[string]string](),
	reflect.TypeFor[map[string]int](), reflect.TypeFor[map[string]any](), reflect.TypeFor[[]any](),
}

// A Content says how values are encoded.
type Content struct {
	// Untyped encodes all values except strings as JSON, and decodes them without a type.
	Untyped bool
	// Gob encodes values that are not of the basicTypes with gob, with which programs register their types.
	Gob bool
}

var (
	errType      = errors.New("a value of this type cannot be sent")
	errLossyJSON = errors.New("JSON does not carry something in it; Config.Gob allows it")
)

// encode returns the kind of msg, and its bytes.
func (c Content) encode(msg any) (kind byte, data []byte, err error) {
	switch v := msg.(type) {
	case string:
		return kindString, []byte(v), nil
	case nil:
		return kindNil, nil, nil
	case []byte:
		if !c.Untyped {
			return kindBytes, v, nil
		}
	}
	if c.Untyped {
		data, err = json.Marshal(msg)
		return kindJSON, data, err
	}
	t := reflect.TypeOf(msg)
	for i, b := range basicTypes {
		if b != t {
			continue
		}
		if data, err = json.Marshal(msg); err == nil && !survivesJSON(msg) {
			err = errLossyJSON
		}
		if err == nil || !c.Gob {
			return wire.Base62[i], data, err
		}
	}
	if !c.Gob {
		return 0, nil, fmt.Errorf("%w: %v; Config.Gob allows it", errType, t)
	}
	var b bytes.Buffer
	err = gob.NewEncoder(&b).Encode(&msg) // because of the pointer, gob encodes an interface, with the name of its type
	return kindGob, b.Bytes(), err
}

// survivesJSON reports whether msg is unchanged by a round trip through JSON. JSON alters strings that are
// not UTF-8, turns byte slices into strings, and turns structs into maps.
func survivesJSON(msg any) bool {
	switch v := msg.(type) {
	case string:
		return utf8.ValidString(v)
	case []string:
		return allSurviveJSON(slices.Values(v))
	case []any:
		return allSurviveJSON(slices.Values(v))
	case map[string]int:
		return allSurviveJSON(maps.Keys(v))
	case map[string]string:
		return allSurviveJSON(maps.Keys(v)) && allSurviveJSON(maps.Values(v))
	case map[string]any:
		return allSurviveJSON(maps.Keys(v)) && allSurviveJSON(maps.Values(v))
	}
	return msg == nil || slices.Contains(basicTypes[:], reflect.TypeOf(msg))
}

func allSurviveJSON[T any](msgs iter.Seq[T]) bool {
	for msg := range msgs {
		if !survivesJSON(msg) {
			return false
		}
	}
	return true
}

// decode returns the value that encode has encoded.
func (c Content) decode(kind byte, data []byte) (msg any, err error) {
	switch kind {
	case kindString:
		return string(data), nil
	case kindBytes:
		return data, nil
	case kindNil:
		if len(data) > 0 {
			return nil, fmt.Errorf("%d bytes that are nil", len(data))
		}
		return nil, nil
	case kindJSON:
		err = json.Unmarshal(data, &msg)
		return msg, err
	case kindGob:
		if !c.Gob {
			return nil, fmt.Errorf("%w: it is gob; Config.Gob allows it", errType)
		}
		defer func() {
			if p := recover(); p != nil { // a method of a registered type has panicked
				msg, err = nil, fmt.Errorf("panic: %v", p)
			}
		}()
		err = gob.NewDecoder(bytes.NewReader(data)).Decode(&msg)
		return msg, err
	}
	i := strings.IndexByte(wire.Base62, kind)
	if i < 0 || i >= len(basicTypes) {
		return nil, fmt.Errorf("%w: kind %q", errType, kind)
	}
	v := reflect.New(basicTypes[i])
	if err := json.Unmarshal(data, v.Interface()); err != nil {
		return nil, err
	}
	return v.Elem().Interface(), nil
}

// An envelopeType is the content of a message's Type.
type envelopeType struct {
	all  bool
	kind byte
	id   int64
}

// String returns the tag as the Type of a message.
func (t envelopeType) String() string {
	b := []byte{toOne, t.kind}
	if t.all {
		b[0] = toAll
	}
	if t.id != 0 {
		b = wire.AppendID(b, uint64(t.id)<<1^uint64(t.id>>63))
	}
	return string(b)
}

// parseType parses the result of envelopeType.String. The only other input that it accepts is the empty
// string.
func parseType(s string) (t envelopeType, ok bool) {
	if s == "" {
		return envelopeType{kind: kindBytes}, true
	}
	if len(s) < 2 || s[0] != toOne && s[0] != toAll {
		return envelopeType{}, false
	}
	var n uint64
	if len(s) > 2 {
		n, ok = wire.ParseID(s[2:])
		if !ok {
			return envelopeType{}, false
		}
	}
	return envelopeType{s[0] == toAll, s[1], int64(n>>1) ^ -int64(n&1)}, true
}
