package typed

import (
	"reflect"
	"strconv"
	"strings"

	"github.com/natsfabric/natsfabric/internal/wire"
)

// A Namer is a type that states its name on the wire. It needs that if programs have the type in different
// packages or under different names. FabricType must not use the value. A struct that embeds a Namer has
// the Namer's name, unless it has a method of its own.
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
	return t.String() // this is no data, so every codec refuses it
}

const (
	base62   = wire.Base62
	hashLen  = 11 // 62^11 > 2^64
	labelLen = 1 + hashLen
)

// Label returns the Type of a message whose value has the type with a name, for senders that do not have that type. It
// is the ID of the codec, and the FNV-1a hash of the name in base 62.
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
