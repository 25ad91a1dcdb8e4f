//go:build linux

package peers

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/testenv"
)

// waitTimeout limits every wait for something that normally takes only a moment.
const waitTimeout = 60 * time.Second

// roleEnv makes the test binary run a role with the arguments that follow. The process prints "ready" and
// the role's result, and exits when its standard input is closed.
const roleEnv = "PEERS_ROLE"

// roles maps the name of each role to a function that returns once the role is ready. Its result is printed
// after "ready".
var roles = map[string]func(ctx context.Context, args []string) (say string, err error){
	"nats":            serverRole(true),
	"nats-unsynced":   serverRole(false),
	"nats-at":         fixedServerRole,
	"nats-member":     clusterMemberRole,
	"embedded-member": embeddedMemberRole,
	"leader":          leaderRole,
	"stander":         manyCandidatesRole,
	"member":          memberRole,
}

func TestMain(m *testing.M) {
	if role := os.Getenv(roleEnv); role != "" {
		say, err := roles[role](context.Background(), os.Args[1:])
		if err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
		fmt.Println("ready", say)
		io.Copy(io.Discard, os.Stdin) // until the parent closes it, or is gone
		os.Exit(0)
	}
	testenv.Main(m)
}

// A process is a child process, which is killed when the benchmark ends at the latest.
type process struct {
	cmd       *exec.Cmd
	readyText string
}

// startRole starts a process of a role and returns when it is ready.
func startRole(b testing.TB, role string, args ...string) *process {
	b.Helper()
	exe := natstest.Must(os.Executable())(b)
	cmd := exec.Command(exe, args...)
	cmd.Env = append(os.Environ(), roleEnv+"="+role)
	return start(b, cmd)
}

// buildMinimalLeader builds the program in ./leader once.
var buildMinimalLeader = sync.OnceValues(func() (string, error) {
	dir, err := os.UserHomeDir() // testenv removes it after the last benchmark
	if err != nil {
		return "", err
	}
	exe := filepath.Join(dir, "leader")
	if out, err := exec.Command("go", "build", "-o", exe, "./leader").CombinedOutput(); err != nil {
		return "", fmt.Errorf("go build ./leader: %w: %s", err, out)
	}
	return exe, nil
})

// start starts a process that says when it is ready.
func start(b testing.TB, cmd *exec.Cmd) *process {
	b.Helper()
	out := natstest.Must(cmd.StdoutPipe())(b)
	p := run(b, cmd)
	timer := time.AfterFunc(waitTimeout, p.kill)
	defer timer.Stop()
	lines := bufio.NewScanner(out)
	if !lines.Scan() {
		b.Fatalf("%v says nothing", cmd)
	}
	first, rest, _ := bytes.Cut(lines.Bytes(), []byte(" "))
	if string(first) != "ready" {
		b.Fatalf("%v: %s", cmd, lines.Text())
	}
	p.readyText = string(rest)
	return p
}

// run starts a process that exits when its standard input is closed.
func run(b testing.TB, cmd *exec.Cmd) *process {
	b.Helper()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	natstest.Must(cmd.StdinPipe())(b)
	natstest.Check(b, cmd.Start())
	p := &process{cmd: cmd}
	b.Cleanup(func() { p.kill(); cmd.Wait() })
	return p
}

// kill ends it with SIGKILL, if it has not ended.
func (p *process) kill() { p.cmd.Process.Kill() }

// residentMiB is the process's resident memory in MiB.
func (p *process) residentMiB(b testing.TB) int {
	b.Helper()
	statm := natstest.Must(os.ReadFile(fmt.Sprintf("/proc/%d/statm", p.cmd.Process.Pid)))(b)
	pages := natstest.Must(strconv.Atoi(string(bytes.Fields(statm)[1])))(b)
	return pages * os.Getpagesize() >> 20
}

// tick is the unit of the kernel's accounts (USER_HZ).
const tick = 10 * time.Millisecond

// cpu is the processor time that the process has used.
func (p *process) cpu(b testing.TB) time.Duration {
	b.Helper()
	return cpuOf(b, p.cmd.Process.Pid)
}

func cpuOf(b testing.TB, pid int) time.Duration {
	b.Helper()
	stat := natstest.Must(os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid)))(b)
	_, after, _ := bytes.Cut(stat, []byte(") ")) // the name may have spaces
	fields := bytes.Fields(after)
	total := 0
	for _, at := range []int{11, 12} { // utime and stime
		total += natstest.Must(strconv.Atoi(string(fields[at])))(b)
	}
	return time.Duration(total) * tick
}

// reportPercentiles reports the times' median, 99th percentile and maximum in milliseconds,
// under the name of a system.
func reportPercentiles(b *testing.B, name string, took []time.Duration) {
	if len(took) == 0 {
		return
	}
	slices.Sort(took)
	for p, at := range map[string]int{"p50": len(took) / 2, "p99": len(took) * 99 / 100, "max": len(took) - 1} {
		b.ReportMetric(float64(took[at].Microseconds())/1000, name+"-"+p+"-ms")
	}
	b.ReportMetric(0, "ns/op") // what is measured is not the whole of an iteration
}
