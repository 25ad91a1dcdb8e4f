//go:build unix

package tests

import (
	"fmt"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// startEmbedded starts a server in this process, with a store.
func startEmbedded(t testing.TB) *embedded.Server {
	t.Helper()
	srv := natstest.Must(embedded.Start(natstest.Within(t, nodetest.WaitTimeout), embedded.Config{StoreDir: t.TempDir()}))(t)
	t.Cleanup(func() { natstest.Check(t, srv.Shutdown(natstest.Within(t, nodetest.WaitTimeout))) })
	return srv
}

// systemOf returns a connection that receives the server's disconnect events.
func systemOf(t testing.TB, srv *embedded.Server) *nats.Conn {
	t.Helper()
	nc := natstest.Must(srv.Connect(nats.UserInfo("system", "")))(t)
	t.Cleanup(nc.Close)
	return nc
}

// TestKilledProcessIsSeenAtOnce kills the members of an embedded server one by one. The other members must
// get their indices long before the lease expires. A member that is only paused keeps its indices.
func TestKilledProcessIsSeenAtOnce(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	srv := startEmbedded(t)
	const lease = 40 * time.Second
	tune := func(c *fabric.Config) { c.Lease, c.System = lease, systemOf(t, srv) }
	watch := nodetest.Join(t, srv.ClientURL(), "watch", tune)
	g := natstest.Must(balance.Join(natstest.Within(t, nodetest.WaitTimeout), watch, balance.Config{Group: "default", Mode: balance.Overlap, Workers: 2}))(t)
	const victims = 4
	ps := map[fabric.PID]*process{}
	for i := range victims {
		pid := fabric.PID(fmt.Sprint("v", i))
		ps[pid] = launch(t, srv.ClientURL(), "run", "-i", string(pid), "-n", "2", "--ttl", lease.String(), "-o", "ndjson")
		ps[pid].await("an index", func(e event) bool { return e.Type == "balanced" && e.First >= 0 })
	}
	total := func(want int) {
		t.Helper()
		for s, err := range g.Shares(natstest.Within(t, nodetest.WaitTimeout)) {
			if err != nil {
				t.Fatalf("total never %d: %v", want, err)
			}
			if s.Total == want {
				return
			}
		}
	}
	total(2 + 2*victims)
	failures := natstest.Go(func() map[fabric.PID]fabric.Reason {
		reasons := map[fabric.PID]fabric.Reason{}
		for c, err := range watch.Changes(natstest.Within(t, nodetest.WaitTimeout)) {
			if err == nil && c.Kind == fabric.Failed {
				reasons[c.Member.PID] = c.Reason
			}
			if err != nil || len(reasons) == victims-1 {
				break
			}
		}
		return reasons
	})
	stopped := fabric.PID("v0")
	ps[stopped].signal(syscall.SIGSTOP)
	bounds := natstest.WatchTimeBounds(t)
	for i := range victims - 1 {
		pid := fabric.PID(fmt.Sprint("v", i+1))
		began := time.Now()
		ps[pid].signal(syscall.SIGKILL)
		total(2*victims - 2*i)
		took := time.Since(began)
		t.Logf("%s: others have its indices %v after the kill", pid, took.Round(time.Millisecond))
		if took > lease/2 {
			bounds.Missed("%s: others have its indices %v after the kill, of a lease of %v", pid, took, lease)
		}
	}
	for pid, reason := range <-failures {
		if reason != fabric.ConnClosed || pid == stopped {
			t.Errorf("%s failed by %q, want %q of those killed", pid, reason, fabric.ConnClosed)
		}
	}
	ps[stopped].signal(syscall.SIGCONT)
}

// TestKilledProcessIsBackAtOnce: a process that was killed and is started again on its machine does not wait for
// the lease of the one before.
func TestKilledProcessIsBackAtOnce(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux tells for certain that a process has ended: run on Linux")
	}
	s := natstest.Start(t)
	const lease = 20 * time.Second
	p := roleConfig{Role: "member", PID: "a", URL: s.URL(), Lease: lease}
	bounds := natstest.WatchTimeBounds(t)
	for range 4 {
		began := time.Now()
		a := startRole(t, p)
		a.await("joined", atLeast(1))
		if took := time.Since(began); took > lease/2 {
			bounds.Missed("started and joined after %v", took)
		} else {
			t.Logf("started and joined after %v", took)
		}
		a.kill()
	}
}
