package repo

import (
	"encoding/json"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// A typedPackage is the source of a package, without its tests, with the type of each expression.
type typedPackage struct {
	dir   string // relative to the module's directory
	files []*ast.File
	info  *types.Info
}

// productPackages type-checks the library and the command, as they are built for this system.
func productPackages(t *testing.T) (packages []typedPackage) {
	t.Helper()
	args := []string{"list", "-export", "-deps", "-json=ImportPath,Dir,Export,GoFiles,DepOnly"}
	for path := range strings.FieldsSeq(checkout.Run(t, natstest.GoCommand(t), "list", "./...")) {
		dir := strings.TrimPrefix(path, module+"/")
		if !checkout.IsUnderAny("examples tests internal/natstest", dir) && !checkout.IsUsersProgram(t, dir) {
			args = append(args, path)
		}
	}
	list := json.NewDecoder(strings.NewReader(checkout.Run(t, natstest.GoCommand(t), args...)))

	// The list has each package after its imports, so their export data is known when it is needed.
	exports := map[string]string{}
	openExport := func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) }
	fset := token.NewFileSet()
	checker := types.Config{Importer: importer.ForCompiler(fset, "gc", openExport)}
	for list.More() {
		var listed struct {
			ImportPath, Dir, Export string
			GoFiles                 []string
			DepOnly                 bool
		}
		natstest.Check(t, list.Decode(&listed))
		exports[listed.ImportPath] = listed.Export
		if listed.DepOnly {
			continue
		}

		p := typedPackage{
			dir:  strings.TrimPrefix(listed.ImportPath, module+"/"),
			info: &types.Info{Types: map[ast.Expr]types.TypeAndValue{}, Defs: map[*ast.Ident]types.Object{}},
		}
		for _, name := range listed.GoFiles {
			file, err := parser.ParseFile(fset, filepath.Join(listed.Dir, name), nil, parser.SkipObjectResolution)
			natstest.Check(t, err)
			p.files = append(p.files, file)
		}
		natstest.Must(checker.Check(listed.ImportPath, fset, p.files, p.info))(t)
		packages = append(packages, p)
	}
	return packages
}
