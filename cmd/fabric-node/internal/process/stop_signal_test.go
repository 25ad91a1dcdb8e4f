//go:build unix

package process

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cmdtest"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// parentScript is a parent with one worker, and both print their signals. Only the parent exits
// by itself, after SIGUSR2. The first line has both PIDs. The tests avoid SIGHUP, because a shell
// cannot trap it under nohup.
const parentScript = `
for s in ALRM TERM USR1; do trap "echo parent $s" $s; done
trap 'echo parent exits; exit 0' USR2
sh -c 'for s in ALRM TERM USR1; do trap "echo worker $s" $s; done
	echo $PPID $$
	while :; do sleep 0.05; done' &
while :; do wait; done`

// expect checks the next lines of the command, in any order.
func (r *testRun) expect(want ...string) {
	r.t.Helper()
	var got []string
	for range want {
		got = append(got, r.line())
	}
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		r.t.Fatalf("the command prints %q, want %q", got, want)
	}
}

func TestStopSignalSparesWorkersUntilTheExit(t *testing.T) {
	natstest.Medium(t)
	for name, request := range map[string]func(*testRun){
		"handover": (*testRun).handOver,
		"shutdown": func(r *testRun) { r.shutdown() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			notify := make(chan syscall.Signal, 1)
			r := start(t, Spec{Grace: Grace{Finish: long, StopSignal: syscall.SIGUSR1}, Notify: notify}, parentScript)
			r.line()
			notify <- syscall.SIGALRM
			r.expect("parent ALRM")
			request(r)
			r.expect("parent USR1")

			// A second request repeats no signal.
			r.handOver()
			r.shutdown()
			time.Sleep(short)
			notify <- syscall.SIGUSR2
			r.expect("parent exits")
			r.expect("worker TERM")
		})
	}
}

func TestLossReachesAllDespiteStopSignal(t *testing.T) {
	natstest.Medium(t)
	for name, onLoss := range map[string]LossAction{"TERM": {}, "ALRM": {kind: lossSignal, sig: syscall.SIGALRM}} {
		for _, finishing := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", finishing ", finishing), func(t *testing.T) {
				t.Parallel()
				grace := Grace{Finish: long, Loss: long, StopSignal: syscall.SIGUSR1}
				r := start(t, Spec{Grace: grace, OnLoss: onLoss, Release: func() {}}, parentScript)
				r.line()
				if finishing {
					r.shutdown()
					r.expect("parent USR1")
				}
				r.lose()
				r.expect("parent "+name, "worker "+name)
			})
		}
	}
}

func TestStopSignalKeepsTheTimeLimit(t *testing.T) {
	natstest.Medium(t)
	r := start(t, Spec{Grace: Grace{Finish: short, Loss: long, StopSignal: syscall.SIGUSR1}}, parentScript)
	pids := strings.Fields(r.line())
	r.handOver()
	r.result()
	if slices.ContainsFunc(pids, cmdtest.Alive) {
		t.Errorf("one of the processes %v is alive, want all killed", pids)
	}
}

func TestStopSignalContinuesAPausedCommand(t *testing.T) {
	natstest.Medium(t)
	r := start(t, Spec{Grace: Grace{Finish: long, StopSignal: syscall.SIGUSR1}}, parentScript)
	parent := natstest.Must(strconv.Atoi(strings.Fields(r.line())[0]))(t)
	natstest.Check(t, syscall.Kill(parent, syscall.SIGSTOP))
	r.handOver()
	r.expect("parent USR1")
}

// A script that exits with 0 at any signal has not necessarily done its work.
func TestZeroAfterSIGTERMIsNotDone(t *testing.T) {
	natstest.Medium(t)
	const terminated = exit.Signal + int(syscall.SIGTERM)
	shutdown := func(r *testRun) { r.shutdown() }

	for name, tt := range map[string]struct {
		request       func(*testRun)
		stopSignal    syscall.Signal
		zeroMeansDone bool
		want          int
	}{
		"a shutdown":                      {request: shutdown, zeroMeansDone: true, want: terminated},
		"a handover":                      {request: (*testRun).handOver, zeroMeansDone: true, want: terminated},
		"a lost lease":                    {request: (*testRun).lose, zeroMeansDone: true, want: terminated},
		"a shutdown with a stop signal":   {request: shutdown, stopSignal: syscall.SIGTERM, zeroMeansDone: true, want: exit.OK},
		"a lost lease with a stop signal": {request: (*testRun).lose, stopSignal: syscall.SIGTERM, zeroMeansDone: true, want: terminated},
		"a shutdown of a service":         {request: shutdown, want: exit.OK},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			spec := Spec{Grace: Grace{Finish: long, Loss: long, StopSignal: tt.stopSignal}, ZeroMeansDone: tt.zeroMeansDone}
			r := start(t, spec, `trap 'exit 0' TERM; echo started; while :; do sleep 0.05; done`)
			r.line()

			tt.request(r)

			if got := r.result().Code; got != tt.want {
				t.Errorf("the exit code is %d, want %d", got, tt.want)
			}
		})
	}
}
