package tests

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// Release 0.4.0 has locks, but neither revocations nor the times of waiters.
func TestLocksBesideRelease040(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	old, now, url := releases[2].fabricNode(t), fabricNode(t), natstest.Start(t).URL()
	hold := func(program, pid string) *process {
		return launchBuild(t, program, url, "lock", "x", "-i", pid, "--ttl", "1m", "--", "sh", "-c", "echo holding; exec sleep 100")
	}
	run := func(line string) (output string, code int) {
		cmd := exec.CommandContext(natstest.Within(t, nodetest.WaitTimeout), now, strings.Fields(line)...)
		cmd.Env = append(os.Environ(), "FABRIC_SERVER="+url, "FABRIC_CLUSTER=t")
		out, _ := cmd.CombinedOutput()
		return string(out), cmd.ProcessState.ExitCode()
	}
	enqueue := func(program, pid string) *process {
		p := hold(program, pid)
		natstest.Eventually(t, pid+" in the queue", func() bool { out, _ := run("lock show x"); return strings.Contains(out, pid) })
		return p
	}
	first := hold(old, "first")
	first.awaitOutput("holding")
	second, third := enqueue(now, "second"), enqueue(old, "third")

	if out, code := run("lock revoke x"); code != 1 || !strings.Contains(out, "first (process ") || !strings.Contains(out, "older release") {
		t.Errorf("lock revoke exits with %d, want 1 and the process to stop:\n%s", code, out)
	}
	first.signal(syscall.SIGTERM)
	second.awaitOutput("holding")
	if out, code := run("lock revoke x"); code != 0 || second.wait() != 75 {
		t.Errorf("lock revoke exits with %d, want 0 and 75 for the holder:\n%s", code, out)
	}
	third.awaitOutput("holding")
	if out, err := exec.Command(old, "history", "-k", "t", "-s", url).CombinedOutput(); err != nil || strings.Contains(string(out), "no lease") {
		t.Errorf("the older release misreads the revocation in the history: %v\n%s", err, out)
	}
}
