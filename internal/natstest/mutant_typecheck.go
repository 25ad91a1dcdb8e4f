package natstest

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"testing"
)

// A typeChecker finds mutants that no longer compile, for example after a rename. It needs a small part of the time
// that the compiler would, because it checks only the mutant's own package and generates no code.
type typeChecker struct {
	root     string
	fset     *token.FileSet
	importer types.Importer
	sources  map[string][]string  // by directory: the names of the package's files for this system
	parsed   map[string]*ast.File // by path: the unchanged files
}

func newTypeChecker(t *testing.T, root string, mutants []Mutant) *typeChecker {
	t.Helper()
	args := []string{"list", "-export", "-deps", "-json=ImportPath,Dir,Export,GoFiles"}
	for _, m := range mutants {
		args = append(args, "./"+path.Dir(m.File))
	}
	cmd := exec.CommandContext(t.Context(), GoCommand(t), args...)
	cmd.Dir, cmd.Stderr = root, t.Output()
	c := &typeChecker{root: Must(filepath.Abs(root))(t), fset: token.NewFileSet(), sources: map[string][]string{}, parsed: map[string]*ast.File{}}
	exports := map[string]string{}
	for list := json.NewDecoder(bytes.NewReader(Must(cmd.Output())(t))); list.More(); {
		var p struct {
			ImportPath, Dir, Export string
			GoFiles                 []string
		}
		Check(t, list.Decode(&p))
		exports[p.ImportPath], c.sources[p.Dir] = p.Export, p.GoFiles
	}
	c.importer = importer.ForCompiler(c.fset, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
	return c
}

// check type-checks the package of m, with text in place of m's file. A file for another system is only parsed.
func (c *typeChecker) check(m Mutant, text string) error {
	file := filepath.Join(c.root, filepath.FromSlash(m.File))
	dir := filepath.Dir(file)
	mutated, err := parser.ParseFile(c.fset, file, text, parser.SkipObjectResolution)
	if err != nil || !slices.Contains(c.sources[dir], filepath.Base(file)) {
		return err
	}
	// Keep the compiler's order, because in another go/types can take valid types for recursive.
	var files []*ast.File
	for _, name := range c.sources[dir] {
		other := filepath.Join(dir, name)
		if other == file {
			files = append(files, mutated)
			continue
		}
		if c.parsed[other] == nil {
			if c.parsed[other], err = parser.ParseFile(c.fset, other, nil, parser.SkipObjectResolution); err != nil {
				return err
			}
		}
		files = append(files, c.parsed[other])
	}
	_, err = (&types.Config{Importer: c.importer}).Check(dir, c.fset, files, nil)
	return err
}
