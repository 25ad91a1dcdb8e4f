package main

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sys/unix"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// terminalSignals has the bits of SIGTTIN and SIGTTOU, as in the masks of /proc/PID/status.
const terminalSignals = 1<<(syscall.SIGTTIN-1) | 1<<(syscall.SIGTTOU-1)

// supervise starts a command line as supervisord does: without a terminal, and in a process group
// of its own within its parent's session. In a session of its own, the kernel would discard SIGTTIN
// and SIGTTOU anyway. The shell that stands for the supervisor exits with the wrapper's code, or
// with 128 plus the signal once the wrapper is suspended. setup is shell code that runs first.
func supervise(t *testing.T, url, setup, line string) (supervisor *proc, pid int) {
	t.Helper()
	supervisor = command(t)
	supervisor.Path = natstest.Must(exec.LookPath("bash"))(t)
	supervisor.Args = []string{"bash", "-c", `set -m; sh -c "$0" & echo "pid $!."; wait $!`, setup + "exec fabric-node " + line}
	supervisor.Env = append(supervisor.Env, "FABRIC_SERVER="+url, "FABRIC_TTL=5s")
	supervisor.SysProcAttr = &syscall.SysProcAttr{Setsid: true}

	pid = natstest.Must(strconv.Atoi(supervisor.start().prints(`pid (\d+)\.`)[1]))(t)
	wrapper := natstest.Must(os.FindProcess(pid))(t)
	t.Cleanup(func() { wrapper.Kill() }) // fails if it has ended
	return supervisor, pid
}

// procStatus returns a function that reads the state and the signal masks of a process.
func procStatus(pid any) func() string {
	return func() string {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%v/status", pid)) // empty if it has ended
		return string(status)
	}
}

// sendTerminalSignals sends SIGTTIN and SIGTTOU, and waits until the process has taken each.
func sendTerminalSignals(t *testing.T, pid int) {
	t.Helper()
	for _, sig := range []syscall.Signal{syscall.SIGTTIN, syscall.SIGTTOU} {
		natstest.Check(t, syscall.Kill(pid, sig))
		until(t, `ShdPnd:\s+0+\n|State:\s+T|^$`, procStatus(pid))
	}
}

// A suspended wrapper would lose its lease, and its command would run beside the successor.
func TestTerminalSignalsDoNotSuspendASupervisedWrapper(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	js := jetStreamAt(t, url)
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders"}})
	natstest.Must(js.Publish(t.Context(), "orders", nil))(t)

	for _, wrapper := range []string{"lead a", "lock b", "cron '@every 1s' c", "balance -p crawl", "consume ORDERS --group ORDERS --key-token 0", "pipe"} {
		t.Run(wrapper, func(t *testing.T) {
			t.Parallel()
			const script = `trap "echo stopping >&2; exit" TERM; echo working >&2; while :; do sleep 0.1; done`
			supervisor, pid := supervise(t, url, "", wrapper+" --grace 1s -- sh -c '"+script+"'")
			supervisor.prints(`(?m)^working`)

			sendTerminalSignals(t, pid)

			// Only a wrapper that still runs can stop its command.
			natstest.Check(t, syscall.Kill(pid, syscall.SIGTERM))
			code := supervisor.code()
			if code == exit.Signal+int(syscall.SIGTTIN) || code == exit.Signal+int(syscall.SIGTTOU) {
				t.Fatalf("the wrapper is suspended by signal %d, want it to run", code-exit.Signal)
			}
			supervisor.prints(`(?m)^stopping`)
		})
	}
}

// A standby has not started a command yet. If it were suspended, it would never take over.
func TestTerminalSignalsDoNotSuspendAStandby(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	url := natstest.Start(t).URL()
	leader := command(t, "lead", "x", "-s", url, "--", "sh", "-c", "echo leading; exec sleep 1000").start()
	leader.prints(`(?m)^leading`)
	standby, pid := supervise(t, url, "", "lead x -i standby -- echo took over")
	untilPrinted(t, "standby", "member", "list", "-s", url)

	sendTerminalSignals(t, pid)
	leader.stop()

	standby.exits(exit.OK)
	contains(t, "the standby's output", standby.log.String(), "took over")
}

// The first command could still inherit what a later one does not, so this checks two.
func TestCommandsInheritTheActionsOfTerminalSignals(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	for _, tt := range []struct {
		name        string
		setup       string
		wantIgnored uint64
	}{
		{name: "the default"},
		{name: "both are ignored", setup: `trap "" TTIN TTOU; `, wantIgnored: terminalSignals},
		{name: "only SIGTTOU is ignored", setup: `trap "" TTOU; `, wantIgnored: 1 << (syscall.SIGTTOU - 1)},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			supervisor, pid := supervise(t, natstest.Start(t).URL(), tt.setup, "cron '@every 1s' x -- grep SigIgn /proc/self/status")

			for i, mask := range supervisor.prints(`(?s)SigIgn:\s+(\w{16}).*?SigIgn:\s+(\w{16})`)[1:] {
				got := natstest.Must(strconv.ParseUint(mask, 16, 64))(t) & terminalSignals
				if got != tt.wantIgnored {
					t.Errorf("command %d ignores the signals %#x, want %#x", i+1, got, tt.wantIgnored)
				}
			}

			natstest.Check(t, syscall.Kill(pid, syscall.SIGTERM))
			supervisor.code()
		})
	}
}

// With tostop, the kernel repeats SIGTTOU for as long as a background job catches it. So a wrapper
// at a terminal must be paused like any other job, or it would spin.
func TestTerminalPausesABackgroundWrapperThatWrites(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	s := openTerminal(t)
	modes := natstest.Must(unix.IoctlGetTermios(int(s.tty.Fd()), unix.TCGETS))(t)
	modes.Lflag |= unix.TOSTOP
	natstest.Check(t, unix.IoctlSetTermios(int(s.tty.Fd()), unix.TCSETS, modes))

	// The wrapper reports the missing program after it has set up its signals. fg continues a job
	// only if the shell has seen it pause, which can be later than /proc shows that. So the shell
	// itself waits for the pause.
	const script = `set -m; fabric-node lock x -- ./missing & echo "pid $!."; wait $!; echo "code $?."; fg`
	wait := s.run(t, natstest.Start(t).URL(), script)
	pid := natstest.Must(strconv.Atoi(until(t, `pid (\d+)\.`, s.String)[1]))(t)
	wrapper := natstest.Must(os.FindProcess(pid))(t)
	t.Cleanup(func() { wrapper.Kill() }) // fails if it has ended

	code := natstest.Must(strconv.Atoi(until(t, `code (\d+)\.`, s.String)[1]))(t)
	if want := exit.Signal + int(syscall.SIGTTOU); code != want {
		t.Errorf("the shell's wait returns %d, want %d for a pause by SIGTTOU", code, want)
	}
	if shown, _ := wait(); !strings.Contains(shown, "not found") {
		t.Errorf("after fg, the terminal shows %q, want the wrapper's error", shown)
	}
}
