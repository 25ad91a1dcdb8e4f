package contract

import (
	"go/ast"
	"go/types"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// A publicFunc is an exported function, method or field of a function type, as the source declares it.
type publicFunc struct {
	name     string // such as "lock.Locker.Do"
	receiver string // such as "lock.Locker"; empty for a function
	isField  bool
	params   []string // the types, as publicTypes returns them
	results  []string
}

func (f publicFunc) takesContext() bool { return len(f.params) > 0 && f.params[0] == "context.Context" }

// publicFuncs returns the public API of the module.
func publicFuncs(t *testing.T) (all []publicFunc) {
	for _, file := range checkout.GoFiles(t) {
		pkg := file.Dir()
		if file.Test() || strings.Contains(pkg, "internal") || checkout.IsUnderAny("cmd examples tests", pkg) {
			continue
		}

		add := func(receiver, name string, isField bool, signature *ast.FuncType) {
			if !ast.IsExported(name) || receiver != "" && !ast.IsExported(receiver) {
				return
			}
			f := publicFunc{name: pkg + "." + name, isField: isField, params: publicTypes(pkg, signature.Params), results: publicTypes(pkg, signature.Results)}
			if receiver != "" {
				f.receiver = pkg + "." + receiver
				f.name = f.receiver + "." + name
			}
			all = append(all, f)
		}
		for node := range ast.Preorder(file.AST) {
			switch node := node.(type) {
			case *ast.FuncDecl:
				add(receiverOf(node), node.Name.Name, false, node.Type)
			case *ast.TypeSpec:
				for name, signature := range funcFields(node) {
					add(node.Name.Name, name, true, signature)
				}
			}
		}
	}
	return all
}

func receiverOf(f *ast.FuncDecl) string {
	if f.Recv == nil {
		return ""
	}
	return strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*")
}

// funcFields returns the fields of a struct that have a function type.
func funcFields(spec *ast.TypeSpec) map[string]*ast.FuncType {
	fields := map[string]*ast.FuncType{}
	if s, ok := spec.Type.(*ast.StructType); ok {
		for _, field := range s.Fields.List {
			for _, name := range field.Names {
				if signature, ok := field.Type.(*ast.FuncType); ok {
					fields[name.Name] = signature
				}
			}
		}
	}
	return fields
}

// publicTypes returns the types in list, without a leading star. Those of pkg are qualified with it.
func publicTypes(pkg string, list *ast.FieldList) (all []string) {
	if list == nil {
		return nil
	}
	for _, field := range list.List {
		name := strings.TrimPrefix(types.ExprString(field.Type), "*")
		if ast.IsExported(name) {
			name = pkg + "." + name
		}
		all = append(all, name)
	}
	return all
}

// checkTableIsComplete fails if a function for which belongs is true has neither a row nor an
// exemption, or if a row names no such function. A space in the name of a row begins the name of a
// variant. An exemption maps a function or a package to the reason why it needs no row.
func checkTableIsComplete(t *testing.T, api []publicFunc, table string, rows []string, exemptions map[string]string, belongs func(publicFunc) bool) {
	t.Helper()
	unmatched := map[string]bool{}
	for _, row := range rows {
		name, _, _ := strings.Cut(row, " ")
		unmatched[name] = true
	}

	exempt := strings.Join(slices.Collect(maps.Keys(exemptions)), " ")
	for _, f := range api {
		if !belongs(f) {
			continue
		}
		pkg, _, _ := strings.Cut(f.name, ".")
		if !unmatched[f.name] && exemptions[f.name] == "" && !checkout.IsUnderAny(exempt, pkg) {
			t.Errorf("%s has no row in %s", f.name, table)
		}
		delete(unmatched, f.name)
	}
	for name := range unmatched {
		t.Errorf("%s has a row for %s, which does not belong there", table, name)
	}
}
