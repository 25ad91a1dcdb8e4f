package repo

import (
	"regexp"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// exampleFunctions returns the source of each Example function, under a name such as
// "fabric.ExampleJoin".
func exampleFunctions(t *testing.T) map[string]string {
	t.Helper()
	function := regexp.MustCompile(`(?ms)^func (Example\w*)\(\) \{$.*?^\}$`)
	examples := map[string]string{}
	for _, path := range checkout.Files(t, ".go") {
		source := checkout.Read(t, path)
		if !strings.Contains(source, "\nfunc Example") {
			continue
		}
		for _, m := range function.FindAllStringSubmatch(source, -1) {
			examples[checkout.GoFile{Name: path}.Dir()+"."+m[1]] = m[0]
		}
	}
	return examples
}

// TestMainExamplesHaveTheAdvisedSettings checks the examples from which readers start a service.
func TestMainExamplesHaveTheAdvisedSettings(t *testing.T) {
	examples := exampleFunctions(t)
	for _, name := range []string{
		"fabric.ExampleJoin", "fabric.ExampleHeld", "fabric.ExampleNode_Handle", "balance.ExampleRun",
		"election.ExampleElection_Lead", "election.ExampleElection_Once", "election.ExampleEvery",
	} {
		code, found := examples[name]
		if !found {
			t.Errorf("%s is missing", name)
			continue
		}

		if strings.Contains(code, "Conn: ") {
			t.Errorf("%s sets Conn, want a connection that the node opens itself", name)
		}
		keepsRunning := strings.Contains(code, ".Lead(") || strings.Contains(code, "balance.Run(")
		if keepsRunning && !strings.Contains(code, "Restart: true") {
			t.Errorf("%s sets no Restart, so one failure ends a copy", name)
		}
	}
}
