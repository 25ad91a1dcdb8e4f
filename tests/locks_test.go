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
	for typ, s := range structs(f.ast) {
		for _, field := range s.Fields.List {
			sel, ok := field.Type.(*ast.SelectorExpr)
			if !ok || sel.Sel.Name != "Mutex" && sel.Sel.Name != "RWMutex" {
				continue
			}
			for _, name := range field.Names {
				all = append(all, typ+"."+name.Name)
			}
		}
	}
	return all
}

// lockOrder returns the files of the ordered packages, and the order of locks that one of them has.
func lockOrder(t *testing.T) (files []goFile, order string) {
	for _, f := range goFiles(t) {
		if f.test() || !slices.Contains(ordered, f.dir()) {
			continue
		}
		files = append(files, f)
		for _, c := range f.ast.Comments {
			if _, after, ok := strings.Cut(c.Text(), "# The order of locks\n"); ok {
				if order != "" {
					t.Errorf("%s has a second order of locks", f.name)
				}
				order = after
			}
		}
	}
	return files, order
}

// TestEachLockHasAPlace: the order of locks names each lock of the messaging code, and no other.
func TestEachLockHasAPlace(t *testing.T) {
	var there []string
	files, order := lockOrder(t)
	for _, f := range files {
		there = append(there, locks(f)...)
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
