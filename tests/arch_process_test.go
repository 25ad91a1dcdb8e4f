package tests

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
		if f.test() || !strings.HasPrefix(f.dir(), root) || slices.Contains(exempt, f.dir()) {
			continue
		}
		for _, spec := range f.ast.Imports {
			if spec.Path.Value == `"os/exec"` {
				t.Errorf("%s imports %s: use process.Run", f.name, spec.Path.Value)
			}
		}
		for _, call := range inspect[*ast.CallExpr](f.ast) {
			fun, ok := call.Fun.(*ast.SelectorExpr)
			if !ok {
				continue
			}
			switch name := types.ExprString(fun); {
			case name == "process.Run":
				runs++
			case name == "syscall.Signal": // a conversion
			case name == "a.Abort" && f.dir() == root+"/internal/cli": // for a second signal, which Run handles
			case slices.Contains(processControls, fun.Sel.Name), abortOfApp.MatchString(name):
				t.Errorf("%s calls %s: only process.Run may signal a command", f.name, name)
			}
		}
	}
	if runs == 0 {
		t.Error("found no call of process.Run, so this test looks in the wrong place")
	}
}
