package tests

import (
	"go/ast"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// constructors are the exported functions that make something a user must end, or
// that begin with New, and their examples.
func constructors(files []goFile) (made map[string]bool) {
	made = map[string]bool{}
	examples := map[string]bool{}
	for _, f := range files {
		if strings.HasPrefix(f.dir(), "internal/") || strings.Contains(f.dir(), "/internal/") || strings.HasPrefix(f.dir(), "cmd/") || f.dir() == "tests" {
			continue
		}
		for _, fn := range inspect[*ast.FuncDecl](f.ast) {
			switch name := fn.Name.Name; {
			case fn.Recv != nil:
			case f.test() && strings.HasPrefix(name, "Example") && hasOutput(f.ast, fn):
				for _, s := range inspect[*ast.SelectorExpr](fn) {
					if x, ok := s.X.(*ast.Ident); ok {
						examples[imported(f.ast, x.Name)+"."+s.Sel.Name] = true
					}
				}
			case !f.test() && (slices.Contains([]string{"Join", "Start", "Static", "Open", "Observe"}, name) || strings.HasPrefix(name, "New")):
				made[filepath.Base(f.dir())+"."+name] = false
			}
		}
	}
	for name := range made {
		made[name] = examples[name]
	}
	return made
}

// imported returns the last element of the path that is imported as name, or name.
func imported(f *ast.File, name string) string {
	for _, i := range f.Imports {
		if i.Name != nil && i.Name.Name == name {
			return filepath.Base(must(strconv.Unquote(i.Path.Value)))
		}
	}
	return name
}

// hasOutput reports whether the example ends with a comment that makes it run.
func hasOutput(f *ast.File, fn *ast.FuncDecl) bool {
	return slices.ContainsFunc(f.Comments, func(c *ast.CommentGroup) bool {
		return c.Pos() > fn.Body.Pos() && c.End() < fn.Body.End() && strings.Contains(c.Text(), "utput:")
	})
}

func TestConstructorsHaveExamples(t *testing.T) {
	made := constructors(goFiles(t))
	for name, ok := range made {
		if !ok {
			t.Errorf("%s has no example with an output", name)
		}
	}
	if len(made) < 5 {
		t.Errorf("found the constructors %v, want fabric.Join and others", made)
	}
}
