// Package repo checks the repository itself: which package imports which, whether the documents
// agree with the code, and whether the scripts run every test. No test here joins a fabric.
package repo

import (
	"go/ast"
	"iter"
)

const module = "github.com/natsfabric/natsfabric"

// root is the module's directory, seen from this package's.
const root = "../.."

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// inspect returns the nodes of one kind that are in a file or a declaration.
func inspect[N ast.Node](root ast.Node) (all []N) {
	for n := range ast.Preorder(root) {
		if n, ok := n.(N); ok {
			all = append(all, n)
		}
	}
	return all
}

// structs returns the struct types that a file declares, with their names.
func structs(f *ast.File) iter.Seq2[string, *ast.StructType] {
	return func(yield func(string, *ast.StructType) bool) {
		for _, spec := range inspect[*ast.TypeSpec](f) {
			if s, ok := spec.Type.(*ast.StructType); ok && !yield(spec.Name.Name, s) {
				return
			}
		}
	}
}
