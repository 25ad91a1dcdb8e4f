//go:build unix

package tests

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// These tests run five `fabric-node lead` processes, each with a command that writes as fast as it can, and
// inject one kind of fault.
const (
	leadProcesses = 5
	leadTTL       = 2 * time.Second
)

// leadRunDuration returns how long faults are injected.
func leadRunDuration() time.Duration {
	if natstest.Night() {
		return time.Minute
	}
	if natstest.Quick() {
		return 3 * leadTTL
	}
	return 7 * leadTTL
}

// A leadRun is one run with one kind of fault.
type leadRun struct {
	t     *testing.T
	rand  *rand.Rand
	dir   string // of what the commands write
	procs []*leadProcess
	end   time.Time
	want  int // leaders that the run must see to mean anything
	kills int
}

// A leadProcess is one of the five, restarted when it ends.
type leadProcess struct {
	*process
	pid   string
	proxy *natstest.Proxy
	url   string
}

// newLeadRun starts a run that must see the given number of handovers per minute.
func newLeadRun(t *testing.T, handOvers float64) *leadRun {
	t.Helper()
	addr := strings.TrimPrefix(natstest.Start(t).URL(), "nats://")
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	r := &leadRun{t: t, rand: rand.New(rand.NewPCG(seed, 0)), dir: t.TempDir(), want: max(3, int(handOvers*leadRunDuration().Minutes()))}
	for i := range leadProcesses {
		p := &leadProcess{pid: fmt.Sprint("n", i), proxy: natstest.NewProxy(t, addr, seed+uint64(i))}
		p.url = "nats://" + p.proxy.Addr()
		r.procs = append(r.procs, p)
		r.restart(p)
	}
	r.await(1)
	r.end = time.Now().Add(leadRunDuration())
	return r
}

// restart starts p under a new PID, so that it need not wait for its previous lease to expire.
func (r *leadRun) restart(p *leadProcess) {
	r.t.Helper()
	r.kills++

	p.process = launch(r.t, p.url, "lead", "x", "-i", p.pid+"-"+strconv.Itoa(r.kills), "--ttl", leadTTL.String(), "--grace", "300ms", "--timeout", "10s",
		"--retry", "--", "env", leadEnv+"="+r.dir, must(os.Executable()))
}

// waitAndContinue waits for a time between low and high, and reports whether the run should continue. The
// run is extended if it has seen too few leaders, as on a busy machine.
func (r *leadRun) waitAndContinue(low, high time.Duration) bool {
	pause.For(r.t.Context(), low+time.Duration(r.rand.Int64N(int64(high-low))))
	if r.t.Failed() || time.Now().After(r.end.Add(nodetest.WaitTimeout)) {
		return false
	}
	return time.Now().Before(r.end) || r.leaders() < r.want
}

// leaders returns how many there were so far.
func (r *leadRun) leaders() int {
	leaders, _, _ := checkLeaderWrites(readLeaderWrites(r.t, r.dir), true)
	return leaders
}

// leader returns the process that wrote last and the process ID of its command, or nil if that process has
// exited.
func (r *leadRun) leader() (*leadProcess, int) {
	r.t.Helper()
	writes := readLeaderWrites(r.t, r.dir)
	for _, v := range slices.Backward(writes) {
		for _, p := range r.procs {
			if v.supervisor == p.cmd.Process.Pid {
				return p, v.pid
			}
		}
		if sharedClock()-v.at > int64(leadTTL) {
			break
		}
	}
	return nil, 0
}

// await waits until there were that many leaders.
func (r *leadRun) await(leaders int) {
	r.t.Helper()
	natstest.Eventually(r.t, fmt.Sprint(leaders, " leaders"), func() bool { return r.leaders() >= leaders })
}

// check ends a run. It waits for one more leader, and then checks all writes.
func (r *leadRun) check(gap bool) {
	r.t.Helper()
	for _, p := range r.procs {
		p.proxy.Heal()
	}
	before := readLeaderWrites(r.t, r.dir)
	if p, _ := r.leader(); p != nil { // and one more has to follow
		p.signal(syscall.SIGTERM)
	}
	leaders, _, _ := checkLeaderWrites(before, gap)
	r.await(leaders + 1)
	writes := readLeaderWrites(r.t, r.dir)
	leaders, refused, wrong := checkLeaderWrites(writes, gap)
	for _, w := range wrong {
		r.t.Error(w)
	}
	r.t.Logf("%d leaders, %d writes, %d of them refused by the fence, %d starts", leaders, len(writes), refused, r.kills)
	if leaders < r.want {
		r.t.Errorf("%d leaders, want %d for the run to mean anything", leaders, r.want)
	}
}

// A leader is killed, and its command with it.
func TestLeadProcessesKilled(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	r := newLeadRun(t, 20)
	for r.waitAndContinue(leadTTL/2, 2*leadTTL) {
		if p, _ := r.leader(); p != nil {
			p.signal(syscall.SIGKILL)
			p.wait()
			r.restart(p)
		}
	}
	r.check(false)
}

// A leader and its command are paused for between half a lease and three leases, as on a frozen host. The
// command resumes before its supervisor can stop it, and the fence must refuse what it writes then.
func TestLeadProcessesStopped(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	r := newLeadRun(t, 10)
	for r.waitAndContinue(leadTTL/4, leadTTL) {
		p, command := r.leader()
		if p == nil {
			continue
		}
		p.signal(syscall.SIGSTOP)
		_ = syscall.Kill(command, syscall.SIGSTOP) // fails if it has ended
		r.waitAndContinue(leadTTL/2, 3*leadTTL)
		_ = syscall.Kill(command, syscall.SIGCONT)
		p.signal(syscall.SIGCONT)
	}
	r.check(true)
}

// A leader is cut off, or only what it sends or receives.
func TestLeadProcessesCutOff(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	r := newLeadRun(t, 10)
	for r.waitAndContinue(leadTTL/4, leadTTL) {
		p, _ := r.leader()
		if p == nil {
			continue
		}
		switch r.rand.IntN(4) {
		case 0:
			p.proxy.Cut()
		case 1:
			p.proxy.CutOneWay(natstest.ToServer)
		case 2:
			p.proxy.CutOneWay(natstest.ToClient)
		default:
			p.proxy.Reset()
			p.proxy.Cut()
		}
		r.waitAndContinue(leadTTL/2, 3*leadTTL)
		p.proxy.Heal()
	}
	r.check(false)
}

// Leaders and other candidates start and stop twenty times per second, gracefully or not.
func TestLeadProcessesChurn(t *testing.T) {
	natstest.Campaign(t)
	r := newLeadRun(t, 20)
	began, starts := time.Now(), r.kills
	ending := map[*leadProcess]bool{}
	for r.waitAndContinue(5*time.Millisecond, 25*time.Millisecond) {
		for p := range ending {
			if p.hasExited() {
				delete(ending, p)
				r.restart(p)
			}
		}
		i := r.rand.IntN(len(r.procs))
		p := r.procs[i]
		// Two live on unless they lead: to end a leader's lease takes somebody who lives for
		// as long.
		if leads, _ := r.leader(); ending[p] || i < 2 && leads != p {
			continue
		}
		sig := syscall.SIGTERM
		if r.rand.IntN(4) == 0 {
			sig = syscall.SIGKILL
		}
		p.signal(sig)
		ending[p] = true
	}
	for p := range ending {
		p.wait()
		r.restart(p)
	}
	t.Logf("%.1f restarts a second", float64(r.kills-starts)/time.Since(began).Seconds())
	r.check(false)
}
