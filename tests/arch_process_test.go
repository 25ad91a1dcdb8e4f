package tests

import (
	"go/ast"
	"slices"
	"strings"
	"testing"
)

// processControls are the packages and functions with which a program starts or signals other processes.
var processControls = struct{ imports, calls []string }{
	imports: []string{"os/exec"},
	calls:   []string{"Kill", "Killpg", "Tgkill", "PidfdSendSignal", "Signal", "FindProcess", "StartProcess", "ForkExec", "Abort", "OnAbort"},
}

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
			if slices.Contains(processControls.imports, strings.Trim(spec.Path.Value, `"`)) {
				t.Errorf("%s imports %s: use process.Run", f.name, spec.Path.Value)
			}
		}
		for _, call := range inspect[*ast.CallExpr](f.ast) {
			fun, ok := call.Fun.(*ast.SelectorExpr)
			if !ok {
				continue
			}
			receiver, _ := fun.X.(*ast.Ident)
			switch {
			case receiver != nil && receiver.Name == "process" && fun.Sel.Name == "Run":
				runs++
			case receiver != nil && receiver.Name == "syscall" && fun.Sel.Name == "Signal": // a conversion
			case f.name == root+"/internal/cli/app.go" && fun.Sel.Name == "Abort": // a second signal, which Run handles
			case fun.Sel.Name == "Abort" && len(call.Args) > 0: // of a byte stream
			case slices.Contains(processControls.calls, fun.Sel.Name):
				t.Errorf("%s calls %s: only process.Run may signal a command", f.name, fun.Sel.Name)
			}
		}
	}
	if runs == 0 {
		t.Error("found no call of process.Run, so this test looks in the wrong place")
	}
}
