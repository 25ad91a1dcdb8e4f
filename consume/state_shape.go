package consume

import (
	"cmp"
	"encoding/json/jsontext"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/natsfabric/natsfabric/internal/base/lossless"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
)

// maxShapeParts limits the size of a shape. Types that refer to each other, as those of a syntax
// tree do, can have millions of paths. The structs beyond the limit count as open.
const maxShapeParts = 2000

// shapeOf returns the shape of a state's type. zero is the JSON of its zero value.
//
// A type must have the same shape in every later release of this package. Otherwise a rollback of
// the program could pass for its newest release.
func shapeOf(t reflect.Type, zero jsontext.Value) *consumerecord.Shape {
	shape := new(shapeBuilder).build(t)
	addWrittenFields(shape, zero)
	return shape
}

// A shapeBuilder walks a type as package json does.
type shapeBuilder struct {
	outer []reflect.Type // the types of the shapes around the current one
	parts int
}

func (b *shapeBuilder) build(t reflect.Type) *consumerecord.Shape {
	b.parts++
	shape := &consumerecord.Shape{Nullable: t.Kind() == reflect.Pointer || t.Kind() == reflect.Interface}
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if i := slices.Index(b.outer, t); i >= 0 {
		shape.Up = len(b.outer) - i
		return shape
	}
	b.outer = append(b.outer, t)
	defer func() { b.outer = b.outer[:len(b.outer)-1] }()

	shape.Open = lossless.HasMarshaler(t)
	switch t.Kind() {
	case reflect.Interface, reflect.Pointer:
		shape.Open = true
	case reflect.Slice, reflect.Array, reflect.Map:
		if !shape.Open {
			shape.Elements = b.build(t.Elem())
		}
	case reflect.Struct:
		if b.parts > maxShapeParts {
			shape.Open = true
			break
		}
		fields := jsonFieldsOf(t, map[reflect.Type]bool{})
		shape.Fields = map[string]*consumerecord.Shape{}
		for _, name := range slices.Sorted(maps.Keys(fields)) {
			shape.Fields[name] = b.build(fields[name])
		}
	}
	return shape
}

// jsonFieldsOf returns the types of a struct's fields by their names in JSON, with those of the
// structs that it embeds. It leaves out a field for unknown JSON. Otherwise a former release that
// gets such a field would become the newest.
func jsonFieldsOf(t reflect.Type, seen map[reflect.Type]bool) map[string]reflect.Type {
	seen[t] = true
	own, promoted := map[string]reflect.Type{}, map[string]reflect.Type{}
	for field := range t.Fields() {
		tag := field.Tag.Get("json")
		name, options, _ := strings.Cut(tag, ",")
		target := field.Type
		if target.Kind() == reflect.Pointer {
			target = target.Elem()
		}
		embedsStruct := field.Anonymous && target.Kind() == reflect.Struct

		switch {
		case tag == "-" || !field.IsExported() && !embedsStruct:
		case embedsStruct && name == "" || slices.Contains(strings.Split(options, ","), "embed"):
			if target.Kind() == reflect.Struct && !seen[target] {
				maps.Copy(promoted, jsonFieldsOf(target, seen))
			}
		default:
			own[cmp.Or(name, field.Name)] = field.Type
		}
	}
	maps.Copy(promoted, own)
	return promoted
}

// addWrittenFields adds the names that marshalers have written into zero. A new name there is the
// only sign of a new release if the marshaler's type has no exported fields.
func addWrittenFields(shape *consumerecord.Shape, zero jsontext.Value) {
	if shape.Fields == nil {
		return
	}
	for name, value := range parseObject(zero).values {
		if shape.Fields[name] == nil {
			shape.Fields[name] = &consumerecord.Shape{Open: true}
		}
		addWrittenFields(shape.Fields[name], value)
	}
}

// lackedBy returns the parts of f that a shape does not declare. That is usually f itself. But a
// type also omits a field of its own if all that it knows of that field is zero.
func (f unknownField) lackedBy(shape *consumerecord.Shape) (parts []unknownField) {
	if _, presence := shape.At(f.path); presence != consumerecord.Declared {
		return []unknownField{f}
	}
	for _, member := range f.members() {
		parts = append(parts, member.lackedBy(shape)...)
	}
	return parts
}

// mattersTo reports whether a type with this shape would read anything but zero from f.
func (f unknownField) mattersTo(shape *consumerecord.Shape) bool {
	at, presence := shape.At(f.path)
	switch kind := f.value.Kind(); {
	case presence == consumerecord.Absent || kind == 'n':
		return false
	case at.Nullable:
		return true
	case kind == '[' || kind == '{' && at.Elements != nil:
		return len(splitValue(f.value)) > 0
	case kind == '{':
		return slices.ContainsFunc(f.members(), func(member unknownField) bool { return member.mattersTo(shape) })
	}
	return !slices.Contains([]string{`false`, `0`, `""`, `"0001-01-01T00:00:00Z"`}, string(f.value))
}

// isZero reports whether f has nothing but zero values, whatever type reads it.
func (f unknownField) isZero() bool { return !f.mattersTo(&consumerecord.Shape{Open: true}) }

func (f unknownField) members() (list []unknownField) {
	object := parseObject(f.value)
	for _, name := range object.names {
		list = append(list, unknownField{path: append(slices.Clip(f.path), name), value: object.values[name]})
	}
	return list
}

// nameIn returns a name for f such as Days.*.Tax. A star replaces the keys of a map, and whatever
// else the shape does not name, so that all entries have the same name.
func (f unknownField) nameIn(shape *consumerecord.Shape) string {
	names := slices.Clone(f.path)
	for i, name := range names[:len(names)-1] {
		if parent, _ := shape.At(f.path[:i]); parent.Fields[name] == nil {
			names[i] = anyElement
		}
	}
	return strings.Join(names, ".")
}
