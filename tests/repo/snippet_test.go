package repo

import (
	"go/ast"
	"go/parser"
	"go/token"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// TestSnippetsDropNoError checks the Go fragments of the documents, which readers paste into their
// services. A fragment may end with an error that it has not checked, but must not lose one.
func TestSnippetsDropNoError(t *testing.T) {
	imports := regexp.MustCompile(`(?m)^import .*\n`)
	for _, path := range checkout.Documents(t) {
		for _, b := range checkout.Blocks(checkout.Read(t, path)) {
			if quoted, _ := b.Excerpt(); b.Lang != "go" || b.FileName() != "" || quoted != "" {
				continue
			}

			source := "package p\nfunc _() {\n" + imports.ReplaceAllString(b.Text, "") + "}"
			file, err := parser.ParseFile(token.NewFileSet(), path, source, 0)
			if err != nil {
				t.Errorf("%v in:\n%s", err, b.Text)
				continue
			}

			for _, s := range inspect[*ast.GoStmt](file) {
				if method, ok := s.Call.Fun.(*ast.SelectorExpr); ok {
					t.Errorf("%s: go discards the result of %s:\n%s", path, method.Sel.Name, b.Text)
				}
			}
			if slices.ContainsFunc(inspect[*ast.BlockStmt](file), overwritesError) {
				t.Errorf("%s overwrites err without checking it:\n%s", path, b.Text)
			}
		}
	}
}

// overwritesError reports whether the block assigns err twice without using it in between.
func overwritesError(block *ast.BlockStmt) bool {
	isErr := func(e ast.Expr) bool {
		name, ok := e.(*ast.Ident)
		return ok && name.Name == "err"
	}

	unchecked := false
	for _, s := range block.List {
		assignment, ok := s.(*ast.AssignStmt)
		switch {
		case ok && slices.ContainsFunc(assignment.Lhs, isErr):
			if unchecked {
				return true
			}
			unchecked = true
		case slices.ContainsFunc(inspect[ast.Expr](s), isErr):
			unchecked = false
		}
	}
	return false
}

// TestDocumentedConfigsLogIn checks that each fabric.Config in a package comment can reach a
// default fabric-node server, which requires a password, or an embedded one.
func TestDocumentedConfigsLogIn(t *testing.T) {
	literal := regexp.MustCompile(`fabric\.Config\{[^}]*\}`)
	for _, f := range goFiles(t) {
		for _, config := range literal.FindAllString(f.AST.Doc.Text(), -1) {
			if !strings.Contains(config, "Login: ") && !strings.Contains(config, "InProcessServer") {
				t.Errorf("%s shows %s, want one with Login", f.Name, config)
			}
		}
	}
}
