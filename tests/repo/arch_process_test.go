package repo

import (
	"go/ast"
	"go/types"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// processControls are the functions with which a program starts or signals other processes, apart from those of os/exec.
var processControls = []string{"Kill", "Killpg", "Tgkill", "PidfdSendSignal", "Signal", "FindProcess", "StartProcess", "ForkExec", "OnAbort"}

// abortOfApp matches a call of cli.App.Abort, which kills all commands. Byte streams have a method of that name too.
var abortOfApp = regexp.MustCompile(`(^a|\bapp)\.Abort$`)

// process.Run alone starts a user's command, signals it and limits its time, so that all wrappers keep one contract. It returns
// no handle on the command, so a wrapper could only get around it with the calls that this test looks for.
func TestOnlyRunControlsCommands(t *testing.T) {
	const root = "cmd/fabric-node"
	exempt := []string{
		root + "/internal/process",
		root + "/internal/cmdtest", // for tests
	}
	runs := 0
	for _, f := range goFiles(t) {
		if f.Test() || !strings.HasPrefix(f.Dir(), root) || slices.Contains(exempt, f.Dir()) {
			continue
		}
		for _, spec := range f.AST.Imports {
			if spec.Path.Value == `"os/exec"` {
				t.Errorf("%s imports %s: use process.Run", f.Name, spec.Path.Value)
			}
		}
		for _, call := range inspect[*ast.CallExpr](f.AST) {
			fun, ok := call.Fun.(*ast.SelectorExpr)
			if !ok {
				continue
			}
			switch name := types.ExprString(fun); {
			case name == "process.Run":
				runs++
			case name == "syscall.Signal": // a conversion
			case name == "a.Abort" && f.Dir() == root+"/internal/cli": // for a second signal, which Run handles
			case slices.Contains(processControls, fun.Sel.Name), abortOfApp.MatchString(name):
				t.Errorf("%s calls %s: only process.Run may signal a command", f.Name, name)
			}
		}
	}
	if runs == 0 {
		t.Error("found no call of process.Run, so this test looks in the wrong place")
	}
}

// TestWhoStartsProcesses: the module starts only commands that a user has named, and their keeper. So
// no code of ours puts a secret on another program's command line. Tests may start what they like.
func TestWhoStartsProcesses(t *testing.T) {
	starters := map[string]bool{}
	for _, f := range goFiles(t) {
		for _, sel := range inspect[*ast.SelectorExpr](f.AST) {
			x, _ := sel.X.(*ast.Ident)
			switch name := sel.Sel.Name; {
			case x == nil, f.Test():
			case x.Name == "exec" && (name == "Command" || name == "CommandContext" || name == "Cmd"),
				x.Name == "os" && name == "StartProcess",
				(x.Name == "syscall" || x.Name == "unix") && (name == "ForkExec" || name == "StartProcess" || name == "Exec"):
				starters[f.Name] = true
			}
		}
	}
	for path := range starters {
		switch {
		case strings.HasPrefix(path, "internal/natstest/"), strings.HasPrefix(path, "cmd/fabric-node/internal/cmdtest/"):
		case strings.HasPrefix(path, "cmd/fabric-node/internal/process/child"):
		case path == "cmd/fabric-node/internal/process/keeper_unix.go": // this program, with only a random mark as its argument
		case path == "fabric/login/reference.go": // a context's references to secrets, not these
		case path == "tests/random/withdelays/main.go": // go list and go test
		default:
			t.Errorf("%s starts processes: see that no secret is on their command line", path)
		}
	}
	if !starters["cmd/fabric-node/internal/process/child.go"] {
		t.Error("nothing starts processes: the test looks for something else")
	}
}
