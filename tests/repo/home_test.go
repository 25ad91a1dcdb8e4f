package repo

import (
	"go/ast"
	"go/types"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// A test program needs testenv.Main if it can start a server or a process, or find a login. The
// examples are exempt, because a user's copy of one could not import an internal package.
func TestTestProgramsHaveTheirOwnHome(t *testing.T) {
	needsHome := func(spec *ast.ImportSpec) bool {
		path := strings.TrimPrefix(strings.Trim(spec.Path.Value, `"`), module+"/")
		return checkout.IsUnderAny("os/exec internal/natstest fabric/fabrictest fabric/login embedded cmd/fabric-node/internal/cli", path)
	}
	isMain := func(call *ast.CallExpr) bool { return types.ExprString(call.Fun) == "testenv.Main" }

	needs, has := map[string]bool{}, map[string]bool{}
	for _, f := range goFiles(t) {
		if slices.ContainsFunc(f.AST.Imports, needsHome) {
			needs[f.Dir()] = true
		}
		if f.Test() && !has[f.Dir()] {
			has[f.Dir()] = slices.ContainsFunc(inspect[*ast.CallExpr](f.AST), isMain)
		}
	}
	for dir, hasMain := range has {
		if needs[dir] && !hasMain && !checkout.IsUnderAny("examples internal/natstest/testenv", dir) {
			t.Errorf("the tests of %s use the user's home: add func TestMain(m *testing.M) { testenv.Main(m) }", dir)
		}
	}
}

func TestGateNoticesAChangedHome(t *testing.T) {
	natstest.Gate(t)
	if runtime.GOOS == "windows" {
		t.Skip("the scripts in .ci need a Unix shell")
	}
	for script, want := range map[string]int{
		`[ "$(umask)" = 0077 ]`:         0,
		`exit 3`:                        3,
		`echo exit >>"$HISTFILE"`:       1,
		`rm ~/.cache/natsfabric/*.json`: 1,
		`touch "$XDG_CONFIG_HOME/new"`:  1,
	} {
		cmd := exec.Command(filepath.Join(checkout.Root(t), ".ci", "with-sample-home"), "bash", "-c", script)
		out, _ := cmd.CombinedOutput()
		if got := cmd.ProcessState.ExitCode(); got != want {
			t.Errorf("with %q, the exit code is %d, want %d\n%s", script, got, want, out)
		}
	}
}
