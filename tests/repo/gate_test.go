package repo

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

var quotedTestName = regexp.MustCompile("`(Test[A-Z]\\w+)`")

// packageFunctions are the functions in the test files of one directory, by name.
type packageFunctions map[string]*ast.FuncDecl

func (p packageFunctions) add(file *ast.File) {
	for _, fn := range inspect[*ast.FuncDecl](file) {
		if fn.Recv == nil {
			p[fn.Name.Name] = fn
		}
	}
}

// testFunctions returns the functions of all test files, by directory.
func testFunctions(t *testing.T) map[string]packageFunctions {
	t.Helper()
	packages := map[string]packageFunctions{}
	for _, f := range goFiles(t) {
		if !f.Test() {
			continue
		}
		if packages[f.Dir()] == nil {
			packages[f.Dir()] = packageFunctions{}
		}
		packages[f.Dir()].add(f.AST)
	}
	return packages
}

// runsInGate reports whether .ci/run is sure to run the named test. A test that may skip itself,
// for example without root, does not count.
func (p packageFunctions) runsInGate(name string) bool {
	fn := p[name]
	return fn != nil && !callsSkip(fn) && !p.isMarkedSlow(fn, map[string]bool{})
}

func callsSkip(node ast.Node) bool {
	return slices.ContainsFunc(inspect[*ast.CallExpr](node), func(call *ast.CallExpr) bool {
		return strings.HasPrefix(types.ExprString(call.Fun), "t.Skip")
	})
}

// isMarkedSlow reports whether fn, or a function that it calls, has a mark that .ci/run skips. A
// mark under a condition applies only to some rows of a table, and does not count.
func (p packageFunctions) isMarkedSlow(fn *ast.FuncDecl, visited map[string]bool) (slow bool) {
	visited[fn.Name.Name] = true
	ast.Inspect(fn, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.IfStmt:
			return false
		case *ast.CallExpr:
			callee := types.ExprString(node.Fun)
			if callee == "natstest.Slow" || callee == "natstest.Campaign" {
				slow = true
			} else if p[callee] != nil && !visited[callee] {
				slow = slow || p.isMarkedSlow(p[callee], visited)
			}
		}
		return true
	})
	return slow
}

func TestMarksOfTestsAreRecognized(t *testing.T) {
	for body, want := range map[string]bool{
		"":                              true,
		"natstest.Gate(t)":              true,
		"if large { natstest.Slow(t) }": true,
		"natstest.Slow(t)":              false,
		"natstest.Campaign(t)":          false,
		"c := slowCluster(t)":           false,
		"if !root { t.Skip() }":         false,
	} {
		source := "package p; func slowCluster() { natstest.Slow(t) }; func TestX() {" + body + "}"
		functions := packageFunctions{}
		functions.add(natstest.Must(parser.ParseFile(token.NewFileSet(), "", source, 0))(t))
		if got := functions.runsInGate("TestX"); got != want {
			t.Errorf("runsInGate of a test with %q = %v, want %v", body, got, want)
		}
	}
}

// Every guarantee has a row that names its tests, and .ci/run runs at least one test of every row.
func TestGuaranteesAreTested(t *testing.T) {
	const page = "tests/guarantee-tests.md"
	rows := checkout.Read(t, page)

	guarantees := strings.Split(checkout.Read(t, "docs/reference/guarantees.md"), "\n### ")[1:]
	if len(guarantees) < 20 {
		t.Errorf("docs/reference/guarantees.md has %d guarantees", len(guarantees))
	}
	for _, text := range guarantees {
		heading, _, _ := strings.Cut(text, "\n")
		_, row, _ := strings.Cut(rows, "\n| ["+heading+"](")
		row, _, _ = strings.Cut(row, "\n")
		if !quotedTestName.MatchString(row) {
			t.Errorf("%s has no row with a test for the guarantee %q", page, heading)
		}
		if quotedTestName.MatchString(text) {
			t.Errorf("the guarantee %q names a test: move that to %s", heading, page)
		}
	}

	// If several packages have a test of one name, the row may mean any, so all of them must run.
	packages := testFunctions(t)
	runsInGate := func(match []string) (runs bool) {
		for _, functions := range packages {
			if functions[match[1]] == nil {
				continue
			}
			if !functions.runsInGate(match[1]) {
				return false
			}
			runs = true
		}
		return runs
	}
	for row := range strings.Lines(rows) {
		named := quotedTestName.FindAllStringSubmatch(row, -1)
		if len(named) > 0 && !slices.ContainsFunc(named, runsInGate) {
			t.Errorf(".ci/run runs no test of this row; mark one with natstest.Gate:\n%s", row)
		}
	}
}

// GitHub runs each part of .ci/run as a job, so a part that the workflow lacks would never run there.
func TestWorkflowRunsEveryPartOfTheGate(t *testing.T) {
	inScript := regexp.MustCompile(`(?m)^all_parts=\((.+)\)$`).FindStringSubmatch(checkout.Read(t, ".ci/run"))
	if inScript == nil {
		t.Fatal(".ci/run does not list its parts in all_parts")
	}

	want := "part: [" + strings.ReplaceAll(inScript[1], " ", ", ") + "]"
	if !strings.Contains(checkout.Read(t, ".github/workflows/ci.yml"), want) {
		t.Errorf(".github/workflows/ci.yml has no matrix with %q", want)
	}
}

// The scripts find most tests by their marks. A test that skips itself unless a flag is set must be
// named in a script, or nothing would ever run it.
func TestScriptsRunTheTestsThatNeedAFlag(t *testing.T) {
	scripts := checkout.Read(t, ".ci/night") + checkout.Read(t, ".ci/release")
	skipsByFlag := func(s *ast.IfStmt) bool {
		return len(inspect[*ast.StarExpr](s.Cond)) > 0 && callsSkip(s.Body)
	}

	found := 0
	for dir, functions := range testFunctions(t) {
		for name, fn := range functions {
			if !strings.HasPrefix(name, "Test") || !slices.ContainsFunc(inspect[*ast.IfStmt](fn), skipsByFlag) {
				continue
			}
			found++
			if !strings.Contains(scripts, name) {
				t.Errorf("no script runs %s of %s: add a campaign to .ci/night", name, dir)
			}
		}
	}
	if found == 0 {
		t.Error("found no test that needs a flag")
	}
}
