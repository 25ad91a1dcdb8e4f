package lossless

// A type's own marshaler is trusted. But a struct also inherits the marshaler of an embedded field,
// and that marshaler omits the other fields. Reflection cannot tell an inherited method from the
// struct's own, so this file compares their output.

import (
	"bytes"
	"encoding"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"fmt"
	"reflect"
)

// A jsonType is a type at a place in a value. JSON calls a marshaler with a pointer receiver only
// where the value is addressable, which it is not in a map or an interface.
type jsonType struct {
	t           reflect.Type
	addressable bool
}

func jsonTypeOf(v reflect.Value) jsonType { return jsonType{t: v.Type(), addressable: v.CanAddr()} }

// HasMarshaler reports whether a method of t or of its pointer decides how t is encoded.
func HasMarshaler(t reflect.Type) bool { return jsonType{t: t, addressable: true}.usesMarshaler() }

func (typ jsonType) usesMarshaler() bool {
	return isMarshaler(typ.t) || typ.addressable && isMarshaler(reflect.PointerTo(typ.t))
}

func isMarshaler(t reflect.Type) bool {
	return t.Implements(reflect.TypeFor[json.Marshaler]()) ||
		t.Implements(reflect.TypeFor[jsonv2.MarshalerTo]()) ||
		t.Implements(reflect.TypeFor[encoding.TextMarshaler]()) ||
		t.Implements(reflect.TypeFor[encoding.TextAppender]())
}

// embeddedMarshalers returns the fields whose marshaler t could inherit.
func embeddedMarshalers(t reflect.Type) (embedded []reflect.StructField) {
	if t.Kind() != reflect.Struct {
		return nil
	}
	for f := range t.Fields() {
		if f.Anonymous && HasMarshaler(f.Type) && indirect(f.Type) != t {
			embedded = append(embedded, f)
		}
	}
	return embedded
}

// mayInheritMarshaler reports whether the marshaler of typ may be that of an embedded field. The
// zero value shows most of the marshalers that are a struct's own, whose values then need no probe.
func (typ jsonType) mayInheritMarshaler() bool {
	embedded := embeddedMarshalers(typ.t)
	if len(embedded) != 1 {
		return len(embedded) > 1 // their methods may cancel each other in part
	}

	source := embedded[0]
	if kind := source.Type.Kind(); kind == reflect.Pointer || kind == reflect.Interface {
		return true // the field is nil in the zero value, which then shows nothing
	}
	zero := reflect.New(typ.t).Elem()
	return bytes.Equal(typ.encode(zero), typ.encode(fieldOf(zero, source)))
}

// wrapsOnlyMarshaler reports whether the struct t only embeds a type with its own marshaler, as in
// struct{ time.Time }. Such a common type has no field to lose, so its values need no probe.
func wrapsOnlyMarshaler(t reflect.Type) bool {
	if t.NumField() != 1 {
		return false
	}
	inner := indirect(t.Field(0).Type)
	return inner.Kind() != reflect.Interface && len(embeddedMarshalers(inner)) == 0
}

// checkInherited returns an error if the struct v is encoded exactly as one of its embedded fields,
// and so loses another field.
func checkInherited(v reflect.Value) error {
	if !v.CanInterface() { // JSON has not called the marshaler either
		return nil
	}
	typ := jsonTypeOf(v)
	if !typ.addressable {
		v = copyOf(v)
	}

	whole := typ.encode(v)
	for _, source := range embeddedMarshalers(typ.t) {
		embedded := fieldOf(v, source)
		if whole == nil || !bytes.Equal(typ.encode(embedded), whole) {
			continue
		}
		for f := range typ.t.Fields() {
			if f.Name != source.Name && typ.omitsField(v, f, whole) {
				return fmt.Errorf("JSON drops the field %s of %v, because it calls the marshaler of the embedded field %s: "+
					`give the embedded field a name, or tag %[1]s with json:"-"`, f.Name, typ.t, source.Name)
			}
		}
		return checkValue(embedded) // which may have inherited the marshaler in turn
	}
	return nil
}

// omitsField reports whether the field f of v has exported data that is missing from whole, the
// encoding of v. A marshaler of the struct's own may still be at work, as in a nullable time. So
// the field counts as kept if clearing it changes the encoding, or if decoding sets it.
func (typ jsonType) omitsField(v reflect.Value, f reflect.StructField, whole []byte) bool {
	isVisible := f.IsExported() || f.Anonymous && hasVisibleData(fieldOf(v, f))
	if !isVisible || mayBeLost(typ.t, f) || isEmpty(fieldOf(v, f)) {
		return false
	}

	cleared := copyOf(v)
	fieldOf(cleared, f).SetZero()
	if !bytes.Equal(typ.encode(cleared), whole) {
		return false
	}
	return isEmpty(fieldOf(typ.decode(whole), f))
}

// hasVisibleData reports whether v, an embedded field of an unexported type, has data that JSON
// could write.
func hasVisibleData(v reflect.Value) bool {
	v = reflect.Indirect(v)
	if v.Kind() != reflect.Struct {
		return false
	}
	for _, f := range jsonFieldsOf(v.Type()).written {
		if hasData(v, f) {
			return true
		}
	}
	return HasMarshaler(v.Type())
}

// encode returns what JSON would write for v at the place of typ. v must be addressable. encode
// returns nil if a marshaler fails or panics, as it may for a value that the program has not made.
func (typ jsonType) encode(v reflect.Value) (data []byte) {
	defer func() { _ = recover() }()
	if typ.addressable {
		v = v.Addr()
	}
	data, _ = json.Marshal(v.Interface())
	return data
}

// decode returns as much of data as typ can decode. The type of a message need not decode at all.
func (typ jsonType) decode(data []byte) (v reflect.Value) {
	defer func() { _ = recover() }()
	v = reflect.New(typ.t).Elem()
	_ = json.Unmarshal(data, v.Addr().Interface())
	return v
}

// fieldOf returns the field f of the addressable struct v. Unlike v.Field, it gives access to an
// embedded field of an unexported type, whose marshaler the struct inherits too.
func fieldOf(v reflect.Value, f reflect.StructField) reflect.Value {
	return reflect.NewAt(f.Type, v.FieldByIndex(f.Index).Addr().UnsafePointer()).Elem()
}

// copyOf returns an addressable, shallow copy of v.
func copyOf(v reflect.Value) reflect.Value {
	c := reflect.New(v.Type()).Elem()
	c.Set(v)
	return c
}
