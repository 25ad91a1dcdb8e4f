//go:build unix

package conn

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A process is paused for longer than CheckServer waits. That says nothing about the server, whose
// reply here arrives just after the process has resumed. Fake time cannot pause a process.
func TestCheckServerIgnoresOwnPause(t *testing.T) {
	const urlEnv = "NATSFABRIC_PAUSED_CLIENT"
	if url := os.Getenv(urlEnv); url != "" {
		runPausedClient(t, url)
		return
	}
	natstest.Gate(t)

	proxy := natstest.NewProxy(t, natstest.Dial(t, natstest.Start(t).URL()).ConnectedAddr(), 1)
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), urlEnv+"="+proxy.Addr())
	stdin := natstest.Must(cmd.StdinPipe())(t)
	stdout := bufio.NewScanner(natstest.Must(cmd.StdoutPipe())(t))
	natstest.Check(t, cmd.Start())
	expect := func(want string) {
		t.Helper()
		if !stdout.Scan() || stdout.Text() != want {
			t.Fatalf("the client says %q, want %q", stdout.Text(), want)
		}
	}

	expect("connected")
	proxy.Cut()
	natstest.Check(t, stdin.Close())
	expect("checking")
	time.Sleep(100 * time.Millisecond)
	natstest.Check(t, cmd.Process.Signal(syscall.SIGSTOP))
	time.Sleep(2 * time.Second)
	natstest.Check(t, cmd.Process.Signal(syscall.SIGCONT))
	time.Sleep(100 * time.Millisecond)
	proxy.Heal()
	expect("abandoned: false")
	natstest.Check(t, cmd.Wait())
}

// runPausedClient connects, and calls CheckServer when its input is closed.
func runPausedClient(t *testing.T, url string) {
	cfg := config()
	cfg.URL = url
	c := natstest.Must(Dial(t.Context(), cfg))(t)
	defer c.Close()
	fmt.Println("connected")

	bufio.NewScanner(os.Stdin).Scan()
	fmt.Println("checking")
	c.CheckServer(t.Context())
	fmt.Println("abandoned:", c.TakeAbandoned())
}
