package lease

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// processOf names a process as it would name itself.
func processOf(t *testing.T, pid int) []string {
	t.Helper()
	id := strings.Fields(thisProcess())
	if len(id) != 5 {
		t.Fatalf("this process is %q", thisProcess())
	}
	start := natstest.Must(processStartTime(strconv.Itoa(pid)))(t)
	id[3], id[4] = strconv.Itoa(pid), start
	return id
}

func startChild(t *testing.T) *exec.Cmd {
	t.Helper()
	cmd := exec.Command("sleep", "1000")
	natstest.Check(t, cmd.Start())
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	return cmd
}

func TestAwaitExit(t *testing.T) {
	natstest.Medium(t)
	cmd := startChild(t)
	id := strings.Join(processOf(t, cmd.Process.Pid), " ")
	ctx := natstest.Within(t, 20*time.Second)
	result := natstest.Go(func() error { return awaitExit(ctx, id) })
	// Stopped is not ended.
	cmd.Process.Signal(syscall.SIGSTOP)
	if err := awaitExit(natstest.Within(t, time.Second), id); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("awaitExit of a stopped process = %v, want its context's cause", err)
	}
	select {
	case err := <-result:
		t.Fatalf("awaitExit of a stopped process = %v", err)
	default:
	}
	// The process was killed, and its parent has not waited for it.
	cmd.Process.Kill()
	if err := <-result; err != nil {
		t.Errorf("awaitExit of a process that was killed = %v", err)
	}
	if err := awaitExit(ctx, id); err == nil {
		t.Error("awaitExit of a process that it has not seen alive: no error")
	}
	cmd.Wait()
	if err := awaitExit(ctx, id); err == nil {
		t.Error("awaitExit of a process that is gone: no error")
	}
}

// If it is not certain that the id names the process, its end is no proof.
func TestAwaitExitOfAnother(t *testing.T) {
	cmd := startChild(t)
	right := processOf(t, cmd.Process.Pid)
	cmd.Process.Kill() // so that a wrong answer comes at once; it stays until waited for
	for i := range right {
		cmd := startChild(t)
		wrong := processOf(t, cmd.Process.Pid)
		wrong[i] += "1"
		done := natstest.Go(func() error { return awaitExit(natstest.Within(t, time.Second), strings.Join(wrong, " ")) })
		cmd.Process.Kill()
		if err := <-done; err == nil {
			t.Errorf("awaitExit of %q: no error", wrong)
		}
	}
	for _, id := range []string{"", "a b c", strings.Repeat("x ", 5)} {
		if err := awaitExit(t.Context(), id); err == nil {
			t.Errorf("awaitExit of %q: no error", id)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := awaitExit(ctx, strings.Join(processOf(t, os.Getpid()), " ")); !errors.Is(err, context.Canceled) {
		t.Errorf("awaitExit of itself with a context that has ended = %v", err)
	}
}

// TestHasEnded: a process has ended when the kernel says so of exactly that process, whatever has its number.
func TestHasEnded(t *testing.T) {
	cmd := startChild(t)
	right := processOf(t, cmd.Process.Pid)
	id := strings.Join(right, " ")
	if hasEnded(id) {
		t.Error("a process that runs has ended")
	}
	natstest.Check(t, cmd.Process.Signal(syscall.SIGSTOP))
	if hasEnded(id) {
		t.Error("a process that is stopped has ended")
	}
	before := append([]string{}, right...)
	before[4] = "1"
	if !hasEnded(strings.Join(before, " ")) {
		t.Error("a process whose number another one has now has not ended")
	}
	cmd.Process.Kill()
	natstest.Eventually(t, "the end of the process that was killed", func() bool { return hasEnded(id) })
	cmd.Wait()
	if !hasEnded(id) {
		t.Error("a process that is gone has not ended")
	}
	for i := range 3 { // another boot, or another namespace: the number says nothing
		wrong := append([]string{}, right...)
		wrong[i] += "1"
		if hasEnded(strings.Join(wrong, " ")) {
			t.Errorf("%q has ended, says a machine that does not know it", wrong)
		}
	}
	for _, id := range []string{"", "a b c", strings.Repeat("x ", 5)} {
		if hasEnded(id) {
			t.Errorf("%q has ended", id)
		}
	}
}
