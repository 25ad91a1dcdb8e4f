package process

import (
	"os"
	"slices"
	"strconv"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cmdtest"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Idle leftovers are stopped without a complaint, but only when no other is left.
func TestIdleLeftoversAreNotAwaited(t *testing.T) {
	need(t, "setsid", "tail")
	for script, want := range map[string]string{
		`sleep 1000 &`: "",
		`setsid sleep 1000 & tail -f /dev/null &`:                "",
		`sleep 1000 & (sleep 0.2; echo uploaded) &`:              "uploaded\n",
		`sleep 1000 & setsid sh -c 'sleep 0.2; echo uploaded' &`: "uploaded\n",
	} {
		t.Run(script, func(t *testing.T) {
			t.Parallel()
			r := start(t, Spec{Grace: Grace{Finish: long, Loss: long, SkipIdle: true}}, script)
			if got, out := r.result(), r.rest(); got != (Result{}) || out != want || r.log.String() != "" {
				t.Errorf("got %+v, the output %q and the log %q, want a silent success with %q", got, out, &r.log, want)
			}
		})
	}
}

// What happens to a process group that a trap starts, and that the command does not wait for.
func TestGroupsThatStartAfterSIGTERM(t *testing.T) {
	natstest.Gate(t)
	need(t, "setsid")
	const cleanup, daemon = `sh -c "sleep 0.3; echo cleaned"`, "sleep 1000"
	shutdown := func(r *testRun) { r.shutdown() }
	for _, tt := range []struct {
		name, program string
		request       func(*testRun)
		grace         Grace
		want          string
	}{
		{"a shutdown lets it finish", cleanup, shutdown, Grace{Finish: long}, "cleaned\n"},
		{"a handover lets it finish", cleanup, (*testRun).handOver, Grace{Finish: long}, "cleaned\n"},
		{"a shutdown does not wait forever", daemon, shutdown, Grace{Finish: short, Loss: long}, ""},
		{"a lost lease stops it", daemon, (*testRun).lose, Grace{Finish: long, Loss: long}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			r := start(t, Spec{Grace: tt.grace}, `trap 'setsid `+tt.program+` & exit 143' TERM; echo ready; while :; do sleep 0.05; done`)
			r.line()
			tt.request(r)
			r.result()
			if got := r.rest(); got != tt.want || r.lines.Err() != nil {
				t.Errorf("it prints %q (%v), want %q", got, r.lines.Err(), tt.want)
			}
		})
	}
}

// startUnmarked runs a script that leaves an unmarked orphan and then continues with rest.
func startUnmarked(t *testing.T, rest string) (r *testRun, orphan string) {
	t.Helper()
	need(t, "setsid", "env")
	r = start(t, Spec{Grace: Grace{Finish: long, Loss: long}},
		`echo $(env -u `+markVariable+` setsid sh -c 'sleep 1000 >/dev/null & echo $!'); `+rest)
	orphan = r.line()
	p := natstest.Must(os.FindProcess(natstest.Must(strconv.Atoi(orphan))(t)))(t)
	t.Cleanup(func() { p.Kill() })
	return r, orphan
}

func TestUnmarkedOrphanIsStoppedWithTheWork(t *testing.T) {
	defer ManageOrphans()()
	for name, request := range map[string]func(*testRun){
		"shutdown": func(r *testRun) { r.shutdown() }, "handover": (*testRun).handOver, "lost lease": (*testRun).lose,
	} {
		r, orphan := startUnmarked(t, "exec sleep 1000")
		request(r)
		r.result()
		if cmdtest.Alive(orphan) {
			t.Errorf("the orphan has survived a %s", name)
		}
	}
}

// With several commands, the last one stops the unmarked orphans, except those of a command that
// has exited by itself.
func TestUnmarkedOrphansOfParallelCommands(t *testing.T) {
	defer ManageOrphans()()
	first, firstOrphan := startUnmarked(t, "exec sleep 1000")
	last, lastOrphan := startUnmarked(t, "exec sleep 1000")
	exited, spared := startUnmarked(t, "exit 0")
	check := func(after string, want ...bool) {
		t.Helper()
		got := []bool{cmdtest.Alive(firstOrphan), cmdtest.Alive(lastOrphan), cmdtest.Alive(spared)}
		if !slices.Equal(got, want) {
			t.Errorf("after %s, the orphans are alive: %v, want %v", after, got, want)
		}
	}

	exited.result()
	first.handOver()
	first.result()
	check("the first stop", true, true, true)

	last.handOver()
	last.result()
	check("the last stop", false, false, true)

	later, _ := startUnmarked(t, "exec sleep 1000")
	later.lose()
	later.result()
	check("the stop of a later command", false, false, true)
}
