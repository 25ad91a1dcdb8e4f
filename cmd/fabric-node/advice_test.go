package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Every command that the module builds with package advice exists, has the flags that it is given, and is not an old form.
func TestAdvisedCommandsAreCurrent(t *testing.T) {
	t.Parallel()
	templates := adviceTemplates(t)
	if len(templates) < 50 {
		t.Fatalf("found only %d templates", len(templates))
	}
	root := newRoot(&cli.App{})
	for at, template := range templates {
		own, _, _ := strings.Cut(template, " -- ")
		cmd, rest, err := root.Find(strings.Fields(own))
		if err != nil || cmd == root || cli.Replacement(cmd) != "" || cmd.HasSubCommands() && !strings.Contains(own, "--help") {
			t.Errorf("%s: %q is not a current command", at, template)
			continue
		}
		cmd.InitDefaultHelpFlag() // also merges the global flags
		for _, word := range rest {
			name, _, _ := strings.Cut(strings.TrimLeft(word, "-"), "=")
			flag := cmd.Flags().Lookup(name)
			if len(name) == 1 {
				flag = cmd.Flags().ShorthandLookup(name)
			}
			if strings.HasPrefix(word, "-") && (flag == nil || flag.Hidden) {
				t.Errorf("%s: %s is not a current flag of %s", at, word, cmd.CommandPath())
			}
		}
	}
}

// adviceTemplates returns the literal templates that the module passes to a method Command, by their position.
func adviceTemplates(t *testing.T) map[token.Position]string {
	templates := map[token.Position]string{}
	files := token.NewFileSet()
	natstest.Check(t, filepath.WalkDir(filepath.Join("..", ".."), func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || strings.Contains(path, "testdata") {
			return err
		}
		file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for node := range ast.Preorder(file) {
			call, ok := node.(*ast.CallExpr)
			if !ok || len(call.Args) == 0 {
				continue
			}
			method, _ := call.Fun.(*ast.SelectorExpr)
			literal, _ := call.Args[0].(*ast.BasicLit)
			if method == nil || literal == nil || !strings.EqualFold(method.Sel.Name, "command") {
				continue
			}
			if receiver, ok := method.X.(*ast.Ident); !ok || receiver.Name != "exec" {
				templates[files.Position(call.Pos())] = must(strconv.Unquote(literal.Value))
			}
		}
		return nil
	}))
	return templates
}
