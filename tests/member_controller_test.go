//go:build unix

package tests

import (
	"encoding/json"
	"maps"
	"os"
	"slices"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// A memberController is the test's handle on a controlledMember, which runs this build or an earlier
// release.
type memberController struct {
	*childProcess
	pid     fabric.PID
	release *release
	calls   int
	reports []memberReport
}

// joinControlledMember starts a member process and waits until it has joined.
func joinControlledMember(t testing.TB, r *release, cfg controlledMemberConfig) *memberController {
	t.Helper()
	p := startControlledMember(t, r, cfg)
	p.await("joined", func(w memberReport) bool { return w.Kind == "joined" })
	return p
}

// startControlledMember starts a member process without waiting for it to join.
func startControlledMember(t testing.TB, r *release, cfg controlledMemberConfig) *memberController {
	t.Helper()
	program, name := os.Args[0], "new "+string(cfg.PID)
	if r != thisBuild {
		program, name = r.testBinary(t), r.version+" "+string(cfg.PID)
	}

	p := &memberController{pid: cfg.PID, release: r}
	cmd := nodetest.ChildCommand(program, controlledMemberEnv, string(must(json.Marshal(cfg))))
	p.childProcess = spawn(t, name, cmd, func(line []byte) {
		var w memberReport
		if json.Unmarshal(line, &w) == nil {
			p.reports = append(p.reports, w)
		}
	})
	return p
}

func (p *memberController) String() string { return p.name }

// await returns the first report that ok accepts, including those that have already arrived.
func (p *memberController) await(what string, ok func(memberReport) bool) (found memberReport) {
	p.t.Helper()
	seen := 0
	p.until(what, func() bool {
		i := slices.IndexFunc(p.reports[seen:], ok)
		if i >= 0 {
			found = p.reports[seen+i]
		}
		seen = len(p.reports)
		return i >= 0
	})
	return found
}

// reportsOfKind returns the reports of one kind that have arrived so far.
func (p *memberController) reportsOfKind(kind string) (reports []memberReport) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, w := range p.reports {
		if w.Kind == kind {
			reports = append(reports, w)
		}
	}
	return reports
}

// start sends a command, and returns a function that waits for the reply.
func (p *memberController) start(o memberCommand) func() memberReport {
	p.t.Helper()
	p.mu.Lock()
	p.calls++
	o.Call = p.calls
	p.mu.Unlock()
	text := must(json.Marshal(o))
	if _, err := p.stdin.Write(append(text, '\n')); err != nil {
		p.t.Fatalf("tell %s to %s: %v", p, o.Do, err)
	}
	return func() memberReport {
		p.t.Helper()
		return p.await("has done "+string(text), func(w memberReport) bool { return w.Call == o.Call })
	}
}

// do sends a command and waits for the reply. It fails the test if the command fails.
func (p *memberController) do(o memberCommand) memberReport {
	p.t.Helper()
	w := p.start(o)()
	if w.Err != "" {
		p.t.Fatalf("%s cannot %s %s%s %.40s: %s", p, o.Do, o.To, o.Name, o.Text, w.Err)
	}
	return w
}

// awaitView waits until the member's view consists of exactly these processes, with their current
// incarnations.
func (p *memberController) awaitView(all ...*memberController) {
	p.t.Helper()
	want := map[string]uint64{}
	for _, o := range all {
		want[string(o.pid)] = o.await("joined", func(w memberReport) bool { return w.Kind == "joined" }).Number
	}
	nodetest.Until(p.t, func() error {
		got := p.do(memberCommand{Do: "view"}).Incarnations
		return nodetest.ErrorUnless(maps.Equal(got, want), "%s sees %v, want %v", p, got, want)
	})
}
