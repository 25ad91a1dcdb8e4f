package typed

import (
	"reflect"
	"strconv"
	"strings"

	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A Namer is a type that chooses its own name on the wire. That is needed if programs have the type in
// different packages or under different names. FabricType must not depend on the value. A struct that
// embeds a Namer has the Namer's name, unless it has the method itself.
type Namer interface{ FabricType() string }

var namer = reflect.TypeFor[Namer]()

// GoName returns the name of t on the wire, for a [Codec] that has no names of its own. The name comes from
// the method FabricType. Without that method it is the package and name of the type, or a description of
// its parts if the type has no name. The result is the same in every program that has the same type.
func GoName(t reflect.Type) string {
	if t.Kind() != reflect.Interface && t.Kind() != reflect.Pointer && reflect.PointerTo(t).Implements(namer) {
		return reflect.New(t).Interface().(Namer).FabricType()
	}
	if t.Name() != "" {
		if t.PkgPath() == "" {
			return t.Name()
		}
		return t.PkgPath() + "." + t.Name()
	}
	switch t.Kind() {
	case reflect.Pointer:
		return "*" + GoName(t.Elem())
	case reflect.Slice:
		return "[]" + GoName(t.Elem())
	case reflect.Array:
		return "[" + strconv.Itoa(t.Len()) + "]" + GoName(t.Elem())
	case reflect.Map:
		return "map[" + GoName(t.Key()) + "]" + GoName(t.Elem())
	case reflect.Struct:
		var b strings.Builder
		b.WriteString("struct{")
		for f := range t.Fields() {
			b.WriteString(f.Name + " " + GoName(f.Type) + " " + strconv.Quote(string(f.Tag)) + ";")
		}
		b.WriteString("}")
		return b.String()
	}
	return t.String() // every codec refuses such a type
}

const (
	base62   = wire.Base62
	hashLen  = 11 // 62^11 > 2^64
	labelLen = 1 + hashLen
)

// Label returns the Type of a message that holds a value of the named type, for senders that do not have
// that Go type. It is the ID of the codec, followed by the FNV-1a hash of the name in base 62.
func Label(c Codec, name string) string {
	h := uint64(14695981039346656037)
	for i := range len(name) {
		h = (h ^ uint64(name[i])) * 1099511628211
	}
	var b [labelLen]byte
	b[0] = c.ID()
	for i := labelLen - 1; i > 0; i-- {
		b[i] = base62[h%62]
		h /= 62
	}
	return string(b[:])
}
