package main

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"hash/crc32"
	"path/filepath"
	"regexp"
	"slices"
)

// Calls are recognized by name. A wrong match only adds a point, which is harmless, because the
// scheduler may stop a goroutine anywhere.
var (
	// observes matches the calls whose result depends on what other goroutines have done by then.
	observes = regexp.MustCompile(`^(R?Lock|Load|Err|Cause|Wait)$`)
	// publishes matches the calls whose effect other goroutines can see or wait for.
	publishes = regexp.MustCompile(`^(Store|Swap|CompareAndSwap|close|[cC]ancel\w*|AfterFunc|Go|Publish\w*|Subscribe\w*)$`)
	unlocks   = regexp.MustCompile(`^R?Unlock$`)
)

// An insertion is text to add at an offset of the source.
type insertion struct {
	offset int
	text   string
}

// A pointFinder collects the insertions for one file.
type pointFinder struct {
	name       string // the same in every checkout, so that a seed chooses the same points
	file       *token.File
	insertions []insertion
}

// addPoints returns the source with calls of delay.Point at locks, channel operations and the
// starts of goroutines. It adds no line.
func addPoints(path string, source []byte) ([]byte, error) {
	files := token.NewFileSet()
	syntax, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}

	f := pointFinder{name: syntax.Name.Name + "/" + filepath.Base(path), file: files.File(syntax.Pos())}
	ast.Inspect(syntax, f.visit)
	if len(f.insertions) == 0 {
		return source, nil
	}
	f.insert(syntax.Name.End(), `; import injected "`+module+`/tests/random/delay"`)

	slices.SortStableFunc(f.insertions, func(a, b insertion) int { return cmp.Compare(a.offset, b.offset) })
	var changed []byte
	copied := 0
	for _, in := range f.insertions {
		changed = append(changed, source[copied:in.offset]...)
		changed = append(changed, in.text...)
		copied = in.offset
	}
	return append(changed, source[copied:]...), nil
}

func (f *pointFinder) visit(node ast.Node) bool {
	switch node := node.(type) {
	case *ast.BlockStmt:
		f.visitStatements(node.List)
	case *ast.CaseClause:
		f.visitStatements(node.Body)
	case *ast.CommClause:
		f.insert(node.Colon+1, " "+f.newPoint()+";")
		f.visitStatements(node.Body)
	case *ast.GoStmt:
		f.delayStart(node.Call.Fun)
	case *ast.CallExpr:
		if name := calledName(node); (name == "Go" || name == "AfterFunc") && len(node.Args) > 0 {
			f.delayStart(node.Args[len(node.Args)-1])
		}
	}
	return true
}

func (f *pointFinder) visitStatements(list []ast.Stmt) {
	for _, stmt := range list {
		switch stmt := stmt.(type) {
		case *ast.CaseClause, *ast.CommClause:
			// Nothing may stand between the clauses of a switch or select.
		case *ast.DeferStmt:
			if unlocks.MatchString(calledName(stmt.Call)) {
				f.insert(stmt.Pos(), "defer "+f.newPoint()+"; ") // runs after the deferred call
			}
		default:
			if synchronizes(stmt, observes, publishes) {
				f.insert(stmt.Pos(), f.newPoint()+"; ")
			}
			if continuesAfter(stmt) && synchronizes(stmt, publishes, unlocks) {
				f.insert(stmt.End(), "; "+f.newPoint())
			}
		}
	}
}

// delayStart adds a point to the start of a goroutine's function, if that is a literal.
func (f *pointFinder) delayStart(function ast.Expr) {
	if literal, ok := function.(*ast.FuncLit); ok {
		f.insert(literal.Body.Lbrace+1, " "+f.newPoint()+";")
	}
}

func (f *pointFinder) newPoint() string {
	id := crc32.ChecksumIEEE(fmt.Append(nil, f.name, len(f.insertions)))
	return fmt.Sprintf("injected.Point(%d)", id)
}

func (f *pointFinder) insert(pos token.Pos, text string) {
	f.insertions = append(f.insertions, insertion{f.file.Offset(pos), text})
}

// continuesAfter reports whether stmt is sure not to be a terminating statement, which must stay
// the last one of its function.
func continuesAfter(stmt ast.Stmt) bool {
	switch stmt := stmt.(type) {
	case *ast.AssignStmt, *ast.GoStmt, *ast.SendStmt:
		return true
	case *ast.ExprStmt:
		call, ok := stmt.X.(*ast.CallExpr)
		return !ok || calledName(call) != "panic"
	}
	return false
}

// synchronizes reports whether stmt, without its nested blocks, uses a channel, starts a goroutine
// or has a call that matches one of the patterns.
func synchronizes(stmt ast.Stmt, calls ...*regexp.Regexp) (found bool) {
	ast.Inspect(stmt, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.BlockStmt:
			return false
		case *ast.SelectStmt, *ast.SendStmt, *ast.GoStmt:
			found = true
		case *ast.UnaryExpr:
			found = found || node.Op == token.ARROW
		case *ast.CallExpr:
			for _, pattern := range calls {
				found = found || pattern.MatchString(calledName(node))
			}
		}
		return !found
	})
	return found
}

func calledName(call *ast.CallExpr) string {
	switch function := call.Fun.(type) {
	case *ast.Ident:
		return function.Name
	case *ast.SelectorExpr:
		return function.Sel.Name
	}
	return ""
}
