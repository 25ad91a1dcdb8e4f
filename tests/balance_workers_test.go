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
)

// workerEnv has the test binary be a worker under fabric-node balance, that writes
// into the file which the variable names that it is there, again and again.
const workerEnv = "NATSFABRIC_WORKER_LOG"

// heartbeatInterval is how often a worker says that it is there.
const heartbeatInterval = 10 * time.Millisecond

func init() { asChild(workerEnv, runWorker) }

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

// A workerRun is the time in which one worker process had one index.
type workerRun struct {
	index       int
	epoch       uint64
	pid         string
	osPID       int
	first, last time.Duration
}

// A heartbeatLog is what the workers have written so far.
type heartbeatLog struct {
	t    *testing.T
	path string
	read int64
	runs map[[2]int]*workerRun // by index and process
	// late are signs of workers that had been stopped: a moment after they go on, and
	// before they end. Nothing but the epoch keeps these from doing harm.
	late []workerRun
}

// maxHeartbeatGap is for how long a worker that is not stopped is never silent.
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
		switch old := l.runs[[2]int{s.index, s.osPID}]; {
		case old != nil && s.last-old.last > maxHeartbeatGap:
			s.first = old.last
			l.late = append(l.late, s)
		case old != nil:
			old.last = s.last
		default:
			l.runs[[2]int{s.index, s.osPID}] = &s
		}
	}
}

// activeWorkers counts the members with a worker that was heard lately, and after since, and
// says whether they have the indices from 0 on, each one.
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

// overlaps returns how many pairs of workers had one index at one time, and for how
// long at most.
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

// unfenced returns the late signs that the epoch does not tell from the new holder's. One
// who had the index all the time was silent for another reason.
func (l *heartbeatLog) unfenced() (all []workerRun) {
	for _, s := range l.late {
		fenced, another := false, false
		for _, o := range l.runs {
			if o.index == s.index && o.osPID != s.osPID && o.first < s.last {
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
	build   func(i int) string // of the program, for the next process of member i
}

// newWorkerGroup starts so many members, and waits until they share the indices.
func newWorkerGroup(t *testing.T, url, barrier string, size int, build func(i int) string) *workerGroup {
	t.Helper()
	log := &heartbeatLog{t: t, path: filepath.Join(t.TempDir(), "log"), runs: map[[2]int]*workerRun{}}
	c := &workerGroup{t: t, url: url, barrier: barrier, log: log, members: make([]*process, size), build: build}
	for i := range c.members {
		c.start(i)
	}
	c.awaitComplete("started")
	return c
}

func (c *workerGroup) start(i int) {
	c.members[i] = launchBuild(c.t, c.build(i), c.url, "balance", "-i", fmt.Sprint("m", i), "--ttl", "4s", "--timeout", "30s",
		"--barrier="+c.barrier, "--", "env", workerEnv+"="+c.log.path, os.Args[0])
}

// awaitComplete waits until each member has a worker with an index, and each index has a worker. Workers that
// were heard before the call may be dead, so they count only when they are heard again.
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

// pauseMember stops a member that has not the last index, and its worker, for longer than its lease, and lets the member
// go on: it must end its worker, which is still stopped, before it starts another.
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

// TestWorkerProcesses runs processes of fabric-node balance with workers, and kills, stops and
// restarts them: each time every member has its index again, none stays without. With
// the barrier no two workers ever have one index at one time, but for the moment in which
// one that was stopped goes on, when its epoch is a former one; without it, no longer than
// it takes a view to reach everyone.
func TestWorkerProcesses(t *testing.T) {
	t.Parallel()
	for _, barrier := range []string{"index", "off"} {
		t.Run("barrier "+barrier, func(t *testing.T) {
			t.Parallel()
			size, rounds, restarts := 6, 2, 2
			if natstest.Night() {
				size, rounds, restarts = 50, 6, 50
			} else if natstest.Quick() {
				size, rounds, restarts = 4, 1, 1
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
			t.Logf("%d members, %d killed, %d restarted: %d shifts, %d overlaps, the longest of %v; %d late signs of a stopped worker",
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

// TestWorkerLogFindsOverlaps: the log by which TestWorkerProcesses judges sees two workers that
// have one index at one time, for how long, and a stopped one that its epoch does not
// keep from acting.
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
		"stopped, with the newest epoch": {[][]string{
			beats(0, 2, "a", 1, 0, 100*ms), beats(0, 2, "b", 2, 2000*ms, 5000*ms), beats(0, 2, "a", 1, 4000*ms, 4000*ms),
		}, 0, 0, 1, 1},
	} {
		path := tempFile(t, "log", []byte(strings.Join(slices.Concat(tt.lines...), "")))
		l := &heartbeatLog{t: t, path: path, runs: map[[2]int]*workerRun{}}
		overlaps, longest, which := l.overlaps()
		if overlaps != tt.overlaps || longest != tt.longest || len(l.late) != tt.late || len(l.unfenced()) != tt.unfence {
			t.Errorf("%s: %d overlaps, the longest of %v (%v), %d late, %d not fenced; want %d, %v, %d, %d",
				name, overlaps, longest, which, len(l.late), len(l.unfenced()), tt.overlaps, tt.longest, tt.late, tt.unfence)
		}
	}
}
