//go:build unix

package own

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"testing"
	"time"
)

// A process that knows nothing of signals leaves when one comes, and ends by it.
func TestWatch(t *testing.T) {
	if os.Getenv("OWN_CHILD") != "" {
		closed := New() // one that has closed is in nobody's way
		closed.Start(t.Context(), time.Minute, func(context.Context) error { return nil })
		closed.Stop()
		for range 3 {
			New().Start(t.Context(), time.Minute, func(context.Context) error {
				fmt.Println("left")
				return nil
			})
		}
		fmt.Println("ready")
		select {}
	}
	for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
		cmd := exec.Command(os.Args[0], "-test.run=^TestWatch$")
		cmd.Env = append(os.Environ(), "OWN_CHILD=1")
		out, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		defer time.AfterFunc(20*time.Second, func() { cmd.Process.Kill() }).Stop()
		left := 0
		for lines := bufio.NewScanner(out); lines.Scan(); {
			switch lines.Text() {
			case "ready":
				cmd.Process.Signal(sig)
			case "left":
				left++
			}
		}
		cmd.Wait()
		if st, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); !ok || !st.Signaled() || st.Signal() != sig || left != 3 {
			t.Errorf("after %v %d of 3 have left, and the process ends with %v", sig, left, cmd.ProcessState)
		}
	}
}

// A shell script that starts a program with "&" makes it ignore SIGINT. The signal cannot end such a process, so it must not make
// the process leave either.
func TestIgnoredSignalStaysIgnored(t *testing.T) {
	if os.Getenv("OWN_CHILD") == "" {
		cmd := exec.Command("sh", "-c", `trap "" INT; exec "$0" -test.run=^TestIgnoredSignalStaysIgnored$`, os.Args[0])
		cmd.Env = append(os.Environ(), "OWN_CHILD=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, out)
		}
		return
	}
	New().Start(t.Context(), time.Minute, func(context.Context) error { return nil })
	if !signal.Ignored(os.Interrupt) {
		t.Error("SIGINT is no longer ignored")
	}
}
