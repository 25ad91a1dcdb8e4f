package natstest

import (
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"
)

// Each row hangs in a child process, which the watchdog must end.
func TestWatchdogEndsAHang(t *testing.T) {
	const childVariable = "NATSTEST_HANG"
	for _, tt := range []struct {
		name     string
		cpuLimit time.Duration
		hang     func(*testing.T)
		want     string
	}{
		{name: "mutex", want: "the clock cannot advance", hang: func(*testing.T) {
			var mu sync.Mutex
			mu.Lock()
			time.AfterFunc(time.Second, mu.Unlock)
			mu.Lock()
		}},
		{name: "timers", cpuLimit: 100 * time.Millisecond, want: "100ms of processor time", hang: func(*testing.T) {
			for {
				time.Sleep(time.Second)
			}
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.cpuLimit > 0 && cpuTime() == 0 {
				t.Skip("this system does not report processor time")
			}
			if os.Getenv(childVariable) != "" {
				defer watchdog{interval: 50 * time.Millisecond, cpuLimit: tt.cpuLimit}.start(t.Name())()
				FakeTimeWithoutWatchdog(t, tt.hang)
				return
			}

			child := exec.CommandContext(Within(t, waitTimeout), os.Args[0], "-test.run", t.Name())
			child.Env = append(os.Environ(), childVariable+"=1")
			out, err := child.CombinedOutput()
			for _, want := range []string{t.Name() + " hangs in fake time", tt.want, "synctest bubble", "watchdog_test.go"} {
				if err == nil || !strings.Contains(string(out), want) {
					t.Fatalf("the child ended with %v and this output, want a failure with %q:\n%s", err, want, out)
				}
			}
		})
	}
}

// A goroutine that waits for a processor or a disk is slow, and may yet release the mutex.
func TestWatchdogIgnoresASlowBubble(t *testing.T) {
	const waiter = "goroutine 7 [sync.Mutex.Lock, 2 minutes, synctest bubble 1]:\nmain.f()"
	for holder, want := range map[string]string{
		"running":         "",
		"runnable":        "",
		"syscall":         "",
		"GC assist wait":  "",
		"sleep (durable)": waiter,
	} {
		stacks := "goroutine 1 [running]:\nmain.watch()\n\n" + waiter + "\n\ngoroutine 8 [" + holder + ", synctest bubble 1]:\nmain.g()"
		if got := clockBlockers(stacks); got != want {
			t.Errorf("with a holder in state %q, clockBlockers = %q, want %q", holder, got, want)
		}
	}
}
