package doctor

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Whatever a check reports, the table does not call it "ok" and also give a fix for it.
func TestNothingWithAFixIsMarkedOK(t *testing.T) {
	for _, c := range []struct {
		severity  Severity
		fix, want string
	}{
		{healthy, "", "ok"},
		{healthy, "use a longer lease", "advice"},
		{Warning, "use a longer lease", "warning"},
		{Critical, "use a longer lease", "critical"},
		{Unknown, "try again", "unknown"},
	} {
		var found findings
		found.add("lease", c.severity, c.fix, "it is short")
		var table strings.Builder
		natstest.Check(t, printFindings(&cli.App{Stdout: &table}, found))
		if got := strings.Fields(table.String())[0]; got != c.want {
			t.Errorf("%v with the fix %q is marked %q, want %q", c.severity, c.fix, got, c.want)
		}
	}
}

// Scripts and monitors that pass on a stock server keep passing.
func TestAdviceIsHealthyForPrograms(t *testing.T) {
	var found findings
	found.add("lease", healthy, "use a longer lease", "it is short")
	if got := found.worst(); got != healthy {
		t.Errorf("the exit code is %d, want %d", got, healthy)
	}

	const want = `[{"check":"lease","severity":"ok","message":"it is short","fix":"use a longer lease"}]`
	if got := natstest.Must(json.Marshal(found))(t); string(got) != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
