package tests

import (
	"go/ast"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// ordered are the packages whose locks stand in the order at courier in fabric/courier.go.
var ordered = []string{"fabric", "internal/publish", "internal/intake", "internal/mail", "internal/call", "internal/conn"}

// locks returns the mutexes that the structs of a file have, as Type.field.
func locks(f goFile) (all []string) {
	ast.Inspect(f.ast, func(n ast.Node) bool {
		t, ok := n.(*ast.TypeSpec)
		if !ok {
			return true
		}
		s, ok := t.Type.(*ast.StructType)
		if !ok {
			return true
		}
		for _, field := range s.Fields.List {
			sel, ok := field.Type.(*ast.SelectorExpr)
			if !ok || sel.Sel.Name != "Mutex" && sel.Sel.Name != "RWMutex" {
				continue
			}
			for _, name := range field.Names {
				all = append(all, t.Name.Name+"."+name.Name)
			}
		}
		return true
	})
	return all
}

// TestEachLockHasAPlace: the order of locks names each lock of the messaging code, and no other.
func TestEachLockHasAPlace(t *testing.T) {
	var there []string
	order := ""
	for _, f := range goFiles(t) {
		if f.test() || !slices.Contains(ordered, f.dir()) {
			continue
		}
		there = append(there, locks(f)...)
		for _, c := range f.ast.Comments {
			if _, after, ok := strings.Cut(c.Text(), "# The order of locks\n"); ok {
				if order != "" {
					t.Errorf("%s has a second order of locks", f.name)
				}
				order = after
			}
		}
	}
	named := regexp.MustCompile(`\w+\.(\w*[mM]u|storing|publishing|counting)\b`).FindAllString(order, -1)
	for _, lock := range there {
		if !slices.Contains(named, lock) {
			t.Errorf("the order of locks does not name %s", lock)
		}
	}
	for _, lock := range named {
		if !slices.Contains(there, lock) {
			t.Errorf("the order of locks names %s, which is no lock", lock)
		}
	}
	if len(there) < 20 {
		t.Errorf("only %d locks were found", len(there))
	}
}
