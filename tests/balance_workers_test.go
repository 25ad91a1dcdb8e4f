//go:build linux

package tests

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// workerEnv makes the test binary run as a worker under fabric-node balance. The worker appends heartbeats
// to the file that the variable names.
const workerEnv = "NATSFABRIC_WORKER_LOG"

// heartbeatInterval is the time between two heartbeats of a worker.
const heartbeatInterval = 10 * time.Millisecond

func init() { nodetest.AsChild(workerEnv, runWorker) }

func runWorker(path string) error {
	f := must(os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600))
	term := make(chan os.Signal, 1)
	signal.Notify(term, syscall.SIGTERM)
	tick := time.NewTicker(heartbeatInterval)
	for {
		_, err := fmt.Fprintf(f, "%s %s %s %d %d\n", os.Getenv("FABRIC_WORKER_INDEX"), os.Getenv("FABRIC_WORKER_EPOCH"),
			os.Getenv("FABRIC_PID"), os.Getpid(), sharedClock())
		if err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-term:
			return nil
		}
	}
}

// A workerID identifies one worker process. Its process ID alone would not, because the system
// reuses those in a long run.
type workerID struct {
	index int
	epoch uint64
	pid   string
	osPID int
}

// A workerRun is the period in which one worker process held one index.
type workerRun struct {
	workerID
	first, last time.Duration
}

// A heartbeatLog reads the workers' heartbeats, and assembles them into runs.
type heartbeatLog struct {
	t    *testing.T
	path string
	read int64
	runs map[workerID]*workerRun
	// late holds the heartbeats that paused workers wrote after they had resumed and before they were
	// stopped. Only the epoch protects against such writes.
	late []workerRun
}

// maxHeartbeatGap is the longest gap between the heartbeats of a worker that was not paused.
const maxHeartbeatGap = 1500 * time.Millisecond

func (l *heartbeatLog) update() {
	l.t.Helper()
	f, err := os.Open(l.path)
	if os.IsNotExist(err) {
		return
	}
	natstest.Check(l.t, err)
	defer f.Close()
	data := natstest.Must(io.ReadAll(io.NewSectionReader(f, l.read, 1<<40)))(l.t)
	data = data[:bytes.LastIndexByte(data, '\n')+1]
	l.read += int64(len(data))
	for lines := bufio.NewScanner(bytes.NewReader(data)); lines.Scan(); {
		var s workerRun
		if _, err := fmt.Sscan(lines.Text(), &s.index, &s.epoch, &s.pid, &s.osPID, &s.last); err != nil {
			l.t.Fatalf("%q: %v", lines.Text(), err)
		}
		s.first = s.last
		switch old := l.runs[s.workerID]; {
		case old != nil && s.last-old.last > maxHeartbeatGap:
			s.first = old.last
			l.late = append(l.late, s)
		case old != nil:
			old.last = s.last
		default:
			l.runs[s.workerID] = &s
		}
	}
}

// activeWorkers counts the members whose worker has written a recent heartbeat after since. complete
// reports whether they hold the indices from 0 upward, one each.
func (l *heartbeatLog) activeWorkers(since time.Duration) (members int, complete bool) {
	l.update()
	now := time.Duration(sharedClock())
	seen, pids := map[int]bool{}, map[string]bool{}
	for _, s := range l.runs {
		if s.last > since && now-s.last < 50*heartbeatInterval {
			seen[s.index], pids[s.pid] = true, true
		}
	}
	for i := range len(pids) {
		if !seen[i] {
			return len(pids), false
		}
	}
	return len(pids), len(seen) == len(pids)
}

// overlaps returns how many pairs of workers held the same index at the same time, and the longest such
// overlap.
func (l *heartbeatLog) overlaps() (count int, longest time.Duration, text []string) {
	l.update()
	byIndex := map[int][]*workerRun{}
	for _, s := range l.runs {
		for _, o := range byIndex[s.index] {
			if d := min(s.last, o.last) - max(s.first, o.first); d > 0 {
				count++
				longest = max(longest, d)
				text = append(text, fmt.Sprintf("%+v and %+v for %v", *s, *o, d))
			}
		}
		byIndex[s.index] = append(byIndex[s.index], s)
	}
	return count, longest, text
}

// unfenced returns the late heartbeats whose epoch does not distinguish them from those of the index's new
// holder. It ignores a worker that held its index throughout, because its gap had another cause.
func (l *heartbeatLog) unfenced() (all []workerRun) {
	for _, s := range l.late {
		fenced, another := false, false
		for _, o := range l.runs {
			if o.index == s.index && o.workerID != s.workerID && o.first < s.last {
				another = another || o.last > s.first
				fenced = fenced || o.epoch > s.epoch
			}
		}
		if another && !fenced {
			all = append(all, s)
		}
	}
	return all
}

// A workerGroup is processes of fabric-node balance, each with one worker.
type workerGroup struct {
	t       *testing.T
	url     string
	barrier string
	log     *heartbeatLog
	members []*process
	build   func(i int) string // returns the program for the next process of member i
}

// newWorkerGroup starts so many members, and waits until they share the indices.
func newWorkerGroup(t *testing.T, url, barrier string, size int, build func(i int) string) *workerGroup {
	t.Helper()
	log := &heartbeatLog{t: t, path: filepath.Join(t.TempDir(), "log"), runs: map[workerID]*workerRun{}}
	c := &workerGroup{t: t, url: url, barrier: barrier, log: log, members: make([]*process, size), build: build}
	for i := range c.members {
		c.start(i)
	}
	c.awaitComplete("started")
	return c
}

func (c *workerGroup) start(i int) {
	c.members[i] = launchBuild(c.t, c.build(i), c.url, "balance", "-i", fmt.Sprint("m", i), "--ttl", "4s", "--timeout", "30s",
		"--group", "default", "--barrier="+c.barrier, "--", "env", workerEnv+"="+c.log.path, os.Args[0])
}

// awaitComplete waits until each member has a worker with an index, and each index has a worker. Only
// heartbeats after the call count, because a worker may have died since its last one.
func (c *workerGroup) awaitComplete(what string) {
	c.t.Helper()
	c.await(what, len(c.members))
}

// await waits until so many members have workers with the first indices.
func (c *workerGroup) await(what string, want int) {
	c.t.Helper()
	since := time.Duration(sharedClock())
	natstest.Eventually(c.t, what, func() bool {
		members, all := c.log.activeWorkers(since)
		return all && members == want
	})
}

// kill kills n members at once, and starts them again under their PIDs.
func (c *workerGroup) kill(r *rand.Rand, n int) {
	some := r.Perm(len(c.members))[:n]
	for _, i := range some {
		c.members[i].signal(syscall.SIGKILL)
	}
	for _, i := range some {
		c.members[i].wait()
		c.start(i)
	}
	c.awaitComplete(fmt.Sprint("killed ", some))
}

// pauseMember pauses a member that does not hold the last index, and its worker, for longer than the lease.
// It then resumes only the member, which must stop its paused worker before it starts another.
func (c *workerGroup) pauseMember(i int) {
	p := c.members[i].cmd.Process.Pid
	var children []byte
	natstest.Eventually(c.t, "the member to have a worker", func() bool { // a busy machine may just have let the lease run out
		children, _ = exec.Command("pgrep", "-P", fmt.Sprint(p)).Output()
		return len(children) > 0
	})
	c.members[i].signal(syscall.SIGSTOP)
	for child := range strings.FieldsSeq(string(children)) {
		natstest.Check(c.t, exec.Command("kill", "-STOP", child).Run())
	}
	c.await("the others have its index", len(c.members)-1)
	c.members[i].signal(syscall.SIGCONT)
	c.awaitComplete(fmt.Sprint("stopped ", i))
}

// rollingRestart restarts all members, one after the other.
func (c *workerGroup) rollingRestart(n int) {
	for i := range n {
		c.members[i].signal(syscall.SIGTERM)
		c.members[i].wait()
		c.start(i)
		c.awaitComplete(fmt.Sprint("restarted ", i))
	}
}

// TestWorkerProcesses runs fabric-node balance processes with workers, and kills, pauses and restarts them.
// After each fault, every member must have an index again. With the barrier, two workers never hold the
// same index, except when a paused worker resumes with an old epoch. Without the barrier, an overlap lasts
// no longer than a view takes to reach all members.
func TestWorkerProcesses(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	for _, barrier := range []string{"index", "off"} {
		t.Run("barrier "+barrier, func(t *testing.T) {
			size, rounds, restarts := 6, 2, 2
			if natstest.Night() {
				size, rounds, restarts = 50, 6, 50
			} else if natstest.Quick() {
				size, rounds, restarts = 4, 1, 1
			}
			// Two groups of the nightly size would overload a small machine, so that leases expire.
			if !natstest.Night() {
				t.Parallel()
			}

			s := natstest.Start(t)
			c := newWorkerGroup(t, s.URL(), barrier, size, func(int) string { return fabricNode(t) })
			seed := rand.Uint64()
			t.Logf("seed %d", seed)
			r := rand.New(rand.NewPCG(seed, 0))
			for range rounds {
				c.kill(r, min(4, size-1))
			}
			c.pauseMember(0) // in the order of the PIDs the first has index 0
			c.rollingRestart(restarts)
			count, longest, text := c.log.overlaps()
			t.Logf("%d members, %d killed, %d restarted: %d worker runs, %d overlaps, the longest of %v; %d late heartbeats of a paused worker",
				size, rounds*min(4, size-1), restarts, len(c.log.runs), count, longest, len(c.log.late))
			if late := c.log.unfenced(); len(late) > 0 {
				t.Errorf("the epoch does not keep from acting: %+v", late)
			}
			switch {
			case barrier == "index" && count > 0:
				t.Errorf("overlaps:\n%s", strings.Join(text, "\n"))
			case longest > balance.MaxSettle+5*time.Second: // for processes of a busy machine to act on one view
				t.Errorf("an overlap of %v, want at most %v", longest, balance.MaxSettle)
			}
		})
	}
}

// TestWorkerLogFindsOverlaps checks that a heartbeatLog detects two workers with the same index, the length
// of their overlap, and a paused worker that its epoch does not fence.
func TestWorkerLogFindsOverlaps(t *testing.T) {
	beats := func(index, epoch int, pid string, process int, from, to time.Duration) (lines []string) {
		for at := from; at <= to; at += heartbeatInterval {
			lines = append(lines, fmt.Sprintf("%d %d %s %d %d\n", index, epoch, pid, process, at))
		}
		return lines
	}
	ms := time.Millisecond
	for name, tt := range map[string]struct {
		lines         [][]string
		overlaps      int
		longest       time.Duration
		late, unfence int
	}{
		"one after the other": {[][]string{beats(0, 1, "a", 1, 0, 100*ms), beats(0, 2, "b", 2, 110*ms, 300*ms)}, 0, 0, 0, 0},
		"two indices":         {[][]string{beats(0, 1, "a", 1, 0, 300*ms), beats(1, 1, "b", 2, 0, 300*ms)}, 0, 0, 0, 0},
		"both at once":        {[][]string{beats(0, 1, "a", 1, 0, 200*ms), beats(0, 2, "b", 2, 150*ms, 300*ms)}, 1, 50 * ms, 0, 0},
		"three at once": {[][]string{
			beats(0, 1, "a", 1, 0, 200*ms), beats(0, 2, "b", 2, 150*ms, 300*ms), beats(0, 3, "c", 3, 100*ms, 280*ms),
		}, 3, 130 * ms, 0, 0},
		"stopped, with a former epoch": {[][]string{
			beats(0, 1, "a", 1, 0, 100*ms), beats(0, 2, "b", 2, 2000*ms, 5000*ms), beats(0, 1, "a", 1, 4000*ms, 4000*ms),
		}, 0, 0, 1, 0},
		"a process ID that is used again": {[][]string{
			beats(0, 1, "a", 1, 0, 100*ms), beats(0, 2, "b", 2, 2000*ms, 3000*ms), beats(0, 3, "a", 1, 4000*ms, 4100*ms),
		}, 0, 0, 0, 0},
		"stopped, with the newest epoch": {[][]string{
			beats(0, 2, "a", 1, 0, 100*ms), beats(0, 2, "b", 2, 2000*ms, 5000*ms), beats(0, 2, "a", 1, 4000*ms, 4000*ms),
		}, 0, 0, 1, 1},
	} {
		path := nodetest.TempFile(t, "log", []byte(strings.Join(slices.Concat(tt.lines...), "")))
		l := &heartbeatLog{t: t, path: path, runs: map[workerID]*workerRun{}}
		overlaps, longest, which := l.overlaps()
		if overlaps != tt.overlaps || longest != tt.longest || len(l.late) != tt.late || len(l.unfenced()) != tt.unfence {
			t.Errorf("%s: %d overlaps, the longest of %v (%v), %d late, %d not fenced; want %d, %v, %d, %d",
				name, overlaps, longest, which, len(l.late), len(l.unfenced()), tt.overlaps, tt.longest, tt.late, tt.unfence)
		}
	}
}
