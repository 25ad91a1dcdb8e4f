package lossless

import (
	"fmt"
	"reflect"
	"sync"
)

// A jsonVerdict says whether JSON keeps the values of a type.
type jsonVerdict struct {
	err            error      // set if a part of each value would arrive empty
	dependsOnValue bool       // each value must be checked too, as for an interface
	marshals       bool       // JSON calls a marshaler for the type
	mayInherit     bool       // that marshaler may be the marshaler of an embedded field
	fields         jsonFields // of a struct
}

// These cache the *jsonVerdict of each reflect.Type, as encoding/json caches its encoders. A
// jsonType as the key would cost each message an allocation.
var addressableVerdicts, unaddressableVerdicts sync.Map

// CheckMessage returns an error if v, or an exported part of v, would arrive empty. JSON must have
// encoded v, which proves that v has no cycle.
func CheckMessage(v any) error { return checkValue(reflect.ValueOf(v)) }

func checkValue(v reflect.Value) error {
	if !v.IsValid() { // the target of a nil pointer or interface
		return nil
	}
	verdict := verdictOf(jsonTypeOf(v))
	if verdict.err != nil || !verdict.dependsOnValue {
		return verdict.err
	}

	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		return checkValue(v.Elem())
	case reflect.Slice, reflect.Array, reflect.Map:
		for _, element := range v.Seq2() {
			if err := checkValue(element); err != nil {
				return err
			}
		}
	case reflect.Struct:
		if verdict.marshals {
			return checkInherited(v)
		}
		if err := verdict.fields.checkDropped(v); err != nil {
			return err
		}
		for _, f := range verdict.fields.written {
			field, _ := v.FieldByIndexErr(f.Index) // invalid behind an embedded nil pointer
			if err := checkValue(field); err != nil {
				return err
			}
		}
	}
	return nil
}

func verdictOf(typ jsonType) *jsonVerdict {
	cache := &unaddressableVerdicts
	if typ.addressable {
		cache = &addressableVerdicts
	}
	if cached, ok := cache.Load(typ.t); ok {
		return cached.(*jsonVerdict)
	}

	verdict := &jsonVerdict{marshals: typ.usesMarshaler()}
	verdict.mayInherit = verdict.marshals && typ.mayInheritMarshaler()
	verdict.err = verdict.examine(typ, map[jsonType]bool{})
	if typ.t.Kind() == reflect.Struct {
		verdict.fields = jsonFieldsOf(typ.t)
	}
	cache.Store(typ.t, verdict)
	return verdict
}

// examine returns an error if a part of typ would arrive empty, and notes if only a value can show
// a loss. seen has the types that were examined before, because a type may contain itself.
func (v *jsonVerdict) examine(typ jsonType, seen map[jsonType]bool) error {
	t := typ.t
	if t.Kind() == reflect.Interface || isLoginOfURL(t) {
		v.dependsOnValue = true
		return nil
	}
	if seen[typ] {
		return nil
	}
	seen[typ] = true

	// A pointer has the marshaler of its target, which is examined below.
	if t.Kind() != reflect.Pointer && typ.usesMarshaler() {
		if typ.mayInheritMarshaler() && !wrapsOnlyMarshaler(t) {
			v.dependsOnValue = true
		}
		return nil
	}

	switch t.Kind() {
	case reflect.Pointer, reflect.Slice:
		return v.examine(jsonType{t: t.Elem(), addressable: true}, seen)
	case reflect.Array:
		return v.examine(jsonType{t: t.Elem(), addressable: typ.addressable}, seen)
	case reflect.Map:
		return v.examine(jsonType{t: t.Elem(), addressable: false}, seen)
	case reflect.Struct:
		return v.examineStruct(typ, seen)
	}
	return nil
}

func (v *jsonVerdict) examineStruct(typ jsonType, seen map[jsonType]bool) error {
	t := typ.t
	fields := jsonFieldsOf(t)
	allHidden := fields.hidesData && len(fields.written)+len(fields.ambiguous) == 0
	switch {
	case fields.opaqueErr != nil:
		return fields.opaqueErr
	case allHidden && HasMarshaler(t):
		return fmt.Errorf("%v would arrive empty, because JSON cannot call its marshaler in a map or an interface: use *%[1]v there", t)
	case allHidden:
		return fmt.Errorf("%v would arrive empty, because JSON skips unexported fields: "+
			`export them, give the type a marshaler, or tag what need not arrive with json:"-"`, t)
	}

	if len(fields.ambiguous)+len(fields.bypassed) > 0 {
		v.dependsOnValue = true
	}
	for _, f := range fields.written {
		addressable := typ.addressable || isBehindPointer(t, f.Index)
		if err := v.examine(jsonType{f.Type, addressable}, seen); err != nil {
			return fmt.Errorf("field %s: %w", f.Name, err)
		}
	}
	return nil
}

// isBehindPointer reports whether the path to a field of t leads through an embedded pointer.
func isBehindPointer(t reflect.Type, index []int) bool {
	for depth := 1; depth < len(index); depth++ {
		if t.FieldByIndex(index[:depth]).Type.Kind() == reflect.Pointer {
			return true
		}
	}
	return false
}
