package lossless

// This file says which fields of a struct JSON writes, and which of the others may be lost.

import (
	"cmp"
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"sync"
)

// jsonFields describes the fields of a struct, with those of the structs that it embeds. The Index
// of each field starts at the outermost struct.
type jsonFields struct {
	written []reflect.StructField
	// overridden are skipped, because a less deeply embedded field has the same name.
	overridden []reflect.StructField
	// ambiguous are exported, but JSON skips them, because another field at the same depth has the
	// same name.
	ambiguous []reflect.StructField
	// bypassed are embedded structs whose data only their marshaler can write. JSON does not call
	// that marshaler when it writes the outer struct field by field.
	bypassed  []reflect.StructField
	hidesData bool  // an unexported field holds data, and has no tag json:"-"
	opaqueErr error // set if one of the structs is a protocol buffer of the opaque API
}

func jsonFieldsOf(t reflect.Type) jsonFields {
	var fields jsonFields
	fields.add(t, nil, nil)

	// Of several fields with one name, JSON writes the least deeply embedded. That is how a program
	// overrides a field. At equal depth, a field wins only if it alone has the name in its tag.
	all := fields.written
	fields.written = nil
	for _, f := range all {
		overrides := func(o reflect.StructField) bool {
			return jsonName(o) == jsonName(f) && len(o.Index) < len(f.Index)
		}
		competes := func(o reflect.StructField) bool {
			isPeer := jsonName(o) == jsonName(f) && len(o.Index) == len(f.Index) && !slices.Equal(o.Index, f.Index)
			return isPeer && (tagName(o) != "" || tagName(f) == "")
		}
		switch {
		case slices.ContainsFunc(all, overrides):
			fields.overridden = append(fields.overridden, f)
		case slices.ContainsFunc(all, competes):
			fields.ambiguous = append(fields.ambiguous, f)
		default:
			fields.written = append(fields.written, f)
		}
	}
	return fields
}

// add adds the fields of the struct t, which the structs in outer embed at path.
func (fields *jsonFields) add(t reflect.Type, path []int, outer []reflect.Type) {
	if slices.Contains(outer, t) || holdsNoData(t) {
		return
	}
	outer = append(outer, t)
	fields.opaqueErr = cmp.Or(fields.opaqueErr, CheckProtobuf(t))

	for f := range t.Fields() {
		f.Index = slices.Concat(path, f.Index)
		isStruct := indirect(f.Type).Kind() == reflect.Struct
		switch {
		case isExcluded(f):
		case isStruct && tagName(f) == "" && (f.Anonymous || f.IsExported() && hasTagOption(f, "embed")):
			fields.addEmbedded(f, outer)
		case isStruct && f.Anonymous, f.IsExported():
			fields.written = append(fields.written, f)
		case !holdsNoData(indirect(f.Type)) && !isProtobufCache(t, f):
			fields.hidesData = true
		}
	}
}

func (fields *jsonFields) addEmbedded(f reflect.StructField, outer []reflect.Type) {
	t, before := indirect(f.Type), len(fields.written)
	fields.add(t, f.Index, outer)
	if len(fields.written) == before && HasMarshaler(t) {
		fields.bypassed = append(fields.bypassed, f)
	}
}

// checkDropped returns an error if the struct v has data in an ambiguous or a bypassed field.
func (fields *jsonFields) checkDropped(v reflect.Value) error {
	isSet := func(f reflect.StructField) bool { return hasData(v, f) }
	if i := slices.IndexFunc(fields.ambiguous, isSet); i >= 0 {
		f := fields.ambiguous[i]
		return fmt.Errorf("JSON drops the field %s of %v, because another field has the name %q too: "+
			`give the fields or their embedded structs different names in json tags, or use json:"-"`, f.Name, v.Type(), jsonName(f))
	}
	if i := slices.IndexFunc(fields.bypassed, isSet); i >= 0 {
		return fmt.Errorf("JSON drops the embedded field %s of %v, because it does not call that field's marshaler: "+
			"give the field a name", fields.bypassed[i].Name, v.Type())
	}
	return nil
}

// skipped returns the exported fields that JSON does not write.
func (fields *jsonFields) skipped() []reflect.StructField {
	return slices.Concat(fields.overridden, fields.ambiguous, fields.bypassed)
}

// hasData reports whether the field f of the struct v is not empty.
func hasData(v reflect.Value, f reflect.StructField) bool {
	field, err := v.FieldByIndexErr(f.Index) // fails behind an embedded nil pointer
	return err == nil && !isEmpty(field)
}

func jsonName(f reflect.StructField) string { return cmp.Or(tagName(f), f.Name) }

func tagName(f reflect.StructField) string {
	name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
	return name
}

func hasTagOption(f reflect.StructField, option string) bool {
	return slices.Contains(strings.Split(f.Tag.Get("json"), ",")[1:], option)
}

// mayBeLost reports whether a reader misses nothing if the field f of the struct t comes as zero.
func mayBeLost(t reflect.Type, f reflect.StructField) bool {
	return isExcluded(f) || holdsNoData(f.Type) || isProtobufCache(t, f)
}

// isExcluded reports whether the program has said that JSON need not keep f.
func isExcluded(f reflect.StructField) bool { return f.Tag.Get("json") == "-" || f.Name == "_" }

// holdsNoData reports whether a reader loses nothing if a value of type t comes as zero.
func holdsNoData(t reflect.Type) bool {
	switch t {
	case reflect.TypeFor[sync.Mutex](), reflect.TypeFor[sync.RWMutex](),
		reflect.TypeFor[sync.Once](), reflect.TypeFor[sync.WaitGroup]():
		return true
	}
	return t.Size() == 0
}

// isLoginOfURL reports whether t is the type of url.URL.User, whose data JSON loses. Only a value
// with a login is refused, because most URLs have none, and a program cannot tag that field.
func isLoginOfURL(t reflect.Type) bool { return t == reflect.TypeFor[*url.Userinfo]() }

// isEmpty reports whether v is zero, or a slice or a map without elements.
func isEmpty(v reflect.Value) bool {
	if v.Kind() == reflect.Slice || v.Kind() == reflect.Map {
		return v.Len() == 0
	}
	return v.IsZero()
}

func isProtobuf(t reflect.Type) bool {
	_, ok := reflect.PointerTo(t).MethodByName("ProtoReflect")
	return ok
}

// isProtobufCache reports whether f is a field that the generator adds to every protocol buffer. A
// message without fields, such as emptypb.Empty, has no others.
func isProtobufCache(t reflect.Type, f reflect.StructField) bool {
	return slices.Contains([]string{"state", "sizeCache", "unknownFields"}, f.Name) && isProtobuf(t)
}

// CheckProtobuf returns an error if the struct t is a protocol buffer with unexported values. Such
// a message may also have exported fields, which only say which values are set.
func CheckProtobuf(t reflect.Type) error {
	for f := range t.Fields() {
		if !f.IsExported() && (f.Tag.Get("protobuf") != "" || f.Tag.Get("protobuf_oneof") != "") {
			return fmt.Errorf("%v would arrive empty, because it is a protocol buffer of the opaque API: "+
				"send it with the codec of package typed/protobuf, or use the bytes from proto.Marshal", t)
		}
	}
	return nil
}

func indirect(t reflect.Type) reflect.Type {
	if t.Kind() == reflect.Pointer {
		return t.Elem()
	}
	return t
}
