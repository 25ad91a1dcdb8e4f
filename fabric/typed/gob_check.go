package typed

import (
	"fmt"
	"reflect"

	"github.com/natsfabric/natsfabric/internal/base/lossless"
)

// checkGobType returns an error if a value of type t can contain a protocol buffer of the opaque
// API. Gob itself refuses any other struct that would arrive empty.
func checkGobType(t reflect.Type, seen map[reflect.Type]bool) error {
	t = indirect(t)
	if seen[t] || encodesItself(t) {
		return nil
	}
	seen[t] = true

	switch t.Kind() {
	case reflect.Slice, reflect.Array, reflect.Map:
		return checkGobType(t.Elem(), seen)
	case reflect.Struct:
		if err := lossless.CheckProtobuf(t); err != nil {
			return err
		}
		for f := range t.Fields() {
			if !gobSends(f) {
				continue
			}
			if err := checkGobType(f.Type, seen); err != nil {
				return fmt.Errorf("field %s: %w", f.Name, err)
			}
		}
	}
	return nil
}
