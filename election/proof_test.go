//go:build linux

package election_test

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// helperURL makes this test binary a process that leads, for tests that kill it.
const helperURL = "ELECTION_TEST_LEADER"

func TestMain(m *testing.M) {
	if url := os.Getenv(helperURL); url != "" {
		leadForever(url)
	}
	os.Exit(m.Run())
}

func leadForever(url string) {
	ctx := context.Background()
	node, err := fabric.Join(ctx, fabric.Config{Cluster: "c", PID: fabric.PID(os.Args[1]), URL: url, Lease: time.Minute})
	if err == nil {
		var e *election.Election
		if e, err = election.New(node, election.Config{Name: "x"}); err == nil {
			if _, err = e.Campaign(ctx); err == nil {
				fmt.Println("leading")
				select {} // until it is killed
			}
		}
	}
	fmt.Println(err)
	os.Exit(1)
}

// leader starts a process that leads.
func leader(t testing.TB, s *natstest.Server, pid string) *exec.Cmd {
	t.Helper()
	exe := natstest.Must(os.Executable())(t)
	cmd := exec.Command(exe, pid)
	cmd.Env = append(os.Environ(), helperURL+"="+s.URL())
	out := natstest.Must(cmd.StdoutPipe())(t)
	natstest.Check(t, cmd.Start())
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	lines := bufio.NewScanner(out)
	if !lines.Scan() || lines.Text() != "leading" {
		t.Fatalf("the process says %q", lines.Text())
	}
	return cmd
}

// opened returns how many descriptors of the process pid this process has: one of os/exec, and one of the
// witness.
func opened(t testing.TB, pid int) (n int) {
	t.Helper()
	fds := natstest.Must(os.ReadDir("/proc/self/fdinfo"))(t)
	for _, fd := range fds {
		info, _ := os.ReadFile("/proc/self/fdinfo/" + fd.Name()) // it may be closed by now
		if strings.Contains(string(info), fmt.Sprintf("\nPid:\t%d\n", pid)) {
			n++
		}
	}
	return n
}

// A process that is stopped keeps its lease. A process that was killed is replaced long before its lease has
// run out.
func TestProofIsTheEndOfTheProcess(t *testing.T) {
	s := natstest.Start(t)
	ctx := within(t, 50*time.Second)
	node := natstest.Must(fabric.Join(ctx, fabric.Config{Cluster: "c", PID: "witness", URL: s.URL(), Lease: time.Minute}))(t)
	defer node.Leave(ctx)
	e := elect(t, node, election.Config{Name: "x", Failover: election.Proof})
	for i := range 3 {
		cmd := leader(t, s, fmt.Sprint("leader", i))
		before := opened(t, cmd.Process.Pid)
		won := make(chan time.Time, 1)
		var term *election.Term
		go func() {
			var err error
			if term, err = e.Campaign(ctx); err != nil {
				t.Errorf("Campaign: %v", err)
			}
			won <- time.Now()
		}()
		natstest.Eventually(t, "the candidate to watch the process", func() bool { return opened(t, cmd.Process.Pid) != before })
		time.Sleep(50 * time.Millisecond) // it sees that the process lives
		if i == 0 {
			cmd.Process.Signal(syscall.SIGSTOP)
			select {
			case <-won:
				t.Fatal("another leads while the leader is stopped")
			case <-time.After(300 * time.Millisecond):
			}
		}
		began := time.Now()
		cmd.Process.Kill()
		if took := (<-won).Sub(began); took > 10*time.Second || term == nil {
			t.Fatalf("kill %d: another leads after %v of a lease of a minute", i, took)
		}
		resign(t, term)
		cmd.Wait()
	}
}
