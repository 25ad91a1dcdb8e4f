package lossless

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
)

// Encode encodes v as JSON, and fails if decoding that into the type as would give another value.
func Encode(v any, as reflect.Type) ([]byte, error) {
	data, err := json.Marshal(v)
	if err != nil || v == nil {
		return data, err
	}

	decoded := reflect.New(as)
	if err := json.Unmarshal(data, decoded.Interface()); err != nil {
		return nil, fmt.Errorf("a later attempt could not decode this %T, so use a type that JSON can decode: %w", v, err)
	}
	if survives(reflect.ValueOf(v), reflect.ValueOf(decoded.Elem().Interface())) {
		return data, nil
	}

	// If a message would lose the same data, that check can name the field.
	if err := CheckMessage(v); err != nil {
		return nil, fmt.Errorf("JSON changes this %T, so a later attempt would get another value: %w", v, err)
	}
	return nil, fmt.Errorf("JSON changes this %T, so a later attempt would get another value: "+
		`use exported fields of concrete types, []byte for text that is not UTF-8, and the tag json:"-" for what may be lost`, v)
}

// CheckType fails if t has a field for which [Encode] would refuse every value but the zero value.
// It lets a caller refuse a type before any value exists. Encode can still refuse a value of t.
func CheckType(t reflect.Type) error {
	return checkType(t, map[reflect.Type]bool{})
}

func checkType(t reflect.Type, seen map[reflect.Type]bool) error {
	verdict := verdictOf(jsonType{t: t, addressable: true})
	hasOwnMarshaler := verdict.marshals && !verdict.mayInherit && t.Kind() != reflect.Pointer
	if seen[t] || hasOwnMarshaler || isLoginOfURL(t) {
		return nil
	}
	seen[t] = true

	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return checkType(t.Elem(), seen)
	case reflect.Struct:
		if err := CheckProtobuf(t); err != nil {
			return err
		}
		for field := range t.Fields() {
			// A protocol buffer also has an unexported field for extensions, which is mostly empty.
			if mayBeLost(t, field) || !field.IsExported() && isProtobuf(t) {
				continue
			}
			promotesFields := field.Anonymous && field.Type.Kind() == reflect.Struct
			if !field.IsExported() && !promotesFields {
				return fmt.Errorf(`JSON omits the field %s of %v: export it, or give it the tag json:"-" if it may be lost`, field.Name, t)
			}
			if err := checkType(field.Type, seen); err != nil {
				return err
			}
		}
	}
	return nil
}

// survives reports whether decoded equals original. Unlike reflect.DeepEqual, it takes nil slices
// and maps as empty, and trusts marshalers: a decimal or a time has several forms for one value.
func survives(original, decoded reflect.Value) bool {
	if !original.IsValid() || !decoded.IsValid() {
		return original.IsValid() == decoded.IsValid()
	}
	if original.Type() != decoded.Type() {
		return false
	}
	if kind := original.Kind(); kind == reflect.Pointer || kind == reflect.Interface {
		return survives(original.Elem(), decoded.Elem())
	}
	verdict := verdictOf(jsonTypeOf(original))
	if verdict.marshals {
		return marshaledSurvives(original, decoded, verdict)
	}

	switch original.Kind() {
	case reflect.Struct:
		// A comparison would miss a skipped field that has a marshaler, which is trusted.
		isLost := func(f reflect.StructField) bool { return hasData(original, f) && !hasData(decoded, f) }
		return !slices.ContainsFunc(verdict.fields.skipped(), isLost) && fieldsSurvive(original, decoded)
	case reflect.Slice, reflect.Array:
		return elementsSurvive(original, decoded)
	case reflect.Map:
		return entriesSurvive(original, decoded)
	case reflect.Func:
		return original.IsNil()
	}
	return original.Equal(decoded)
}

// marshaledSurvives is survives for a value whose type has a marshaler.
func marshaledSurvives(original, decoded reflect.Value, verdict *jsonVerdict) bool {
	unexported := !original.CanInterface() // so JSON has not called that marshaler
	if len(embeddedMarshalers(original.Type())) == 0 {
		return !unexported || original.IsZero() == decoded.IsZero()
	}
	if verdict.mayInherit || unexported {
		return fieldsSurvive(original, decoded) && checkValue(original) == nil
	}
	if fieldsSurvive(original, decoded) {
		return true
	}

	// The struct's own marshaler may leave out fields. But the struct may have inherited its
	// unmarshaler, so the decoded value must still have all that the marshaler writes.
	typ := jsonTypeOf(original)
	return bytes.Equal(typ.encode(copyOf(original)), typ.encode(copyOf(decoded)))
}

func fieldsSurvive(original, decoded reflect.Value) bool {
	t := original.Type()
	for i := range t.NumField() {
		if !mayBeLost(t, t.Field(i)) && !survives(original.Field(i), decoded.Field(i)) {
			return false
		}
	}
	return true
}

func elementsSurvive(original, decoded reflect.Value) bool {
	if original.Len() != decoded.Len() {
		return false
	}
	for i := range original.Len() {
		if !survives(original.Index(i), decoded.Index(i)) {
			return false
		}
	}
	return true
}

func entriesSurvive(original, decoded reflect.Value) bool {
	if original.Len() != decoded.Len() {
		return false
	}
	for key, value := range original.Seq2() {
		if !decoded.MapIndex(key).IsValid() {
			key = decodedKey(key)
		}
		if !survives(value, decoded.MapIndex(key)) {
			return false
		}
	}
	return true
}

// decodedKey returns what the marshaler of a map's key makes of it, such as a time without its
// monotonic reading. It returns any other key as it is.
func decodedKey(key reflect.Value) reflect.Value {
	if !key.CanInterface() || !isMarshaler(key.Type()) {
		return key
	}
	decoded := reflect.New(key.Type())
	data, err := json.Marshal(key.Interface())
	if err != nil || json.Unmarshal(data, decoded.Interface()) != nil {
		return key
	}
	return decoded.Elem()
}
