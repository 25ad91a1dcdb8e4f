package repo

import (
	"reflect"
	"testing"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/typed"
)

// A typed message names its type by the package's path, which for an alias is an internal one. If
// such a type moved, a program would no longer recognize it in the messages of earlier releases.
func TestPublicErrorTypesKeepTheirPaths(t *testing.T) {
	for _, row := range []struct {
		alias string
		value any
		want  string
	}{
		{"fabric.NameError", fabric.NameError{}, "names.Error"},
		{"election.NameError", election.NameError{}, "names.Error"},
		{"balance.NameError", balance.NameError{}, "names.Error"},
		{"consume.NameError", consume.NameError{}, "names.Error"},
		{"fabric.PermissionError", fabric.PermissionError{}, "errdefs.PermissionError"},
		{"fabric.BucketConfigError", fabric.BucketConfigError{}, "kv.ConfigError"},
		{"fabric.ForeignRecordError", fabric.ForeignRecordError{}, "kv.ForeignError"},
	} {
		// The path is put together here, so that replacing an import path does not change it too.
		want := module + "/internal/" + row.want
		if got := typed.GoName(reflect.TypeOf(row.value)); got != want {
			t.Errorf("%s is sent as %s, want %s: move the type back", row.alias, got, want)
		}
	}
}
