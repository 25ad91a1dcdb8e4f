package typed

// Package gob writes the entries of a map in random order, and has no option for that. This file
// sorts them afterwards. It follows "Encoding Details" in the documentation of that package.

import (
	"bytes"
	"reflect"
	"slices"
)

// hasSortableMap reports whether gob can write a map for a value of type t, outside of interfaces.
// seen has the types that were examined before, because a type may contain itself.
func hasSortableMap(t reflect.Type, seen map[reflect.Type]bool) bool {
	t = indirect(t)
	if seen[t] || encodesItself(t) {
		return false
	}
	seen[t] = true

	switch t.Kind() {
	case reflect.Slice, reflect.Array:
		return hasSortableMap(t.Elem(), seen)
	case reflect.Struct:
		for f := range t.Fields() {
			if gobSends(f) && hasSortableMap(f.Type, seen) {
				return true
			}
		}
	}
	return t.Kind() == reflect.Map
}

// sortGobMaps sorts the entries of each map in stream, which is the gob encoding of one value of
// type t. It stops at an interface with a composite value, because gob may put type definitions
// there, which must precede their uses.
func sortGobMaps(stream []byte, t reflect.Type) {
	r := &gobReader{rest: stream}
	for {
		message := &gobReader{rest: r.readBytes()}
		if isTypeDefinition := message.readUint()&1 == 1; isTypeDefinition { // its ID is negative
			continue
		}
		if isInterrupted := len(r.rest) > 0; isInterrupted { // by such a definition
			return
		}

		if t = indirect(t); t.Kind() != reflect.Struct || encodesItself(t) {
			message.readUint() // such a value is sent as the only field of a struct
		}
		message.sortValue(t)
		return
	}
}

// A gobReader walks through bytes that package gob has just written, so they are well-formed.
type gobReader struct{ rest []byte }

func (r *gobReader) take(n uint64) []byte {
	taken := r.rest[:n]
	r.rest = r.rest[n:]
	return taken
}

// readUint reads a small number from one byte, and others from the bytes after their negated count.
func (r *gobReader) readUint() (n uint64) {
	first := r.take(1)[0]
	if first < 0x80 {
		return uint64(first)
	}
	for _, b := range r.take(uint64(-first)) {
		n = n<<8 | uint64(b)
	}
	return n
}

func (r *gobReader) readBytes() []byte { return r.take(r.readUint()) }

// sortValue passes over a value of type t, and sorts its maps in place. If it returns false, it has
// stopped within the value.
func (r *gobReader) sortValue(t reflect.Type) bool {
	t = indirect(t)
	switch kind := t.Kind(); {
	case encodesItself(t), kind == reflect.String, kind == reflect.Slice && t.Elem().Kind() == reflect.Uint8:
		r.readBytes()
	case kind == reflect.Slice, kind == reflect.Array:
		for range r.readUint() {
			if !r.sortValue(t.Elem()) {
				return false
			}
		}
	case kind == reflect.Map:
		return r.sortMap(t)
	case kind == reflect.Struct:
		return r.sortStruct(t)
	case kind == reflect.Interface:
		return t.NumMethod() == 0 && r.skipBasicInterface() // one with methods may encode itself
	case kind == reflect.Complex64, kind == reflect.Complex128:
		r.readUint()
		r.readUint()
	default: // booleans and all other numbers
		r.readUint()
	}
	return true
}

// skipBasicInterface passes over an interface, if it is nil or holds a value of a basic type.
func (r *gobReader) skipBasicInterface() bool {
	const lastBasicID = 7 << 1 // that of complex numbers, as gob encodes a signed number
	if name := r.readBytes(); len(name) == 0 {
		return true
	}
	if id := r.readUint(); id > lastBasicID {
		return false
	}
	r.readBytes()
	return true
}

func (r *gobReader) sortMap(t reflect.Type) bool {
	entries := make([][]byte, r.readUint())
	all := r.rest
	for i := range entries {
		entry := r.rest
		if !r.sortValue(t.Key()) || !r.sortValue(t.Elem()) {
			return false
		}
		entries[i] = entry[:len(entry)-len(r.rest)]
	}

	slices.SortFunc(entries, bytes.Compare)
	copy(all, slices.Concat(entries...))
	return true
}

// sortStruct reads the fields that are not zero. Each follows the distance from the previous one,
// among the fields that gob can send.
func (r *gobReader) sortStruct(t reflect.Type) bool {
	index := -1
	for distance := r.readUint(); distance > 0; distance = r.readUint() {
		for distance > 0 {
			index++
			if gobSends(t.Field(index)) {
				distance--
			}
		}
		if !r.sortValue(t.Field(index).Type) {
			return false
		}
	}
	return true
}

func gobSends(f reflect.StructField) bool {
	kind := indirect(f.Type).Kind()
	return f.IsExported() && kind != reflect.Chan && kind != reflect.Func
}

func indirect(t reflect.Type) reflect.Type {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return t
}
