//go:build linux

package tests

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"runtime/pprof"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

var (
	largeFabricSize = flag.Int("members", 0, "have so `many` members join in TestLargeFabric, and do nothing; 10000 takes 6 minutes")
	largeLease      = flag.Duration("members.lease", 30*time.Second, "the `lease` of the members of TestLargeFabric")
	largeProfile    = flag.String("members.profile", "", "have the first process of TestLargeFabric write its heap to `file`")
)

// membersPerProcess is how many members of TestLargeFabric one process has.
const membersPerProcess = 2000

// largeJoinBatchSize is how many members of a process join at once.
const largeJoinBatchSize = 200

// memberHostEnv makes the test binary run as a process of TestLargeFabric. Its value holds the server's
// URL, the first member's number, the number of members, their lease, and the path of a heap profile or
// "-".
const memberHostEnv = "NATSFABRIC_MEMBER_HOST"

func init() { nodetest.AsChild(memberHostEnv, runMemberHost) }

// runMemberHost joins the members, and then executes commands until its standard input is closed. "here
// PID" waits until all members see the PID, and "gone PID" until none does. "memory" prints the memory used
// per member.
func runMemberHost(text string) error {
	var url, profile string
	var first, size int
	var lease time.Duration
	if _, err := fmt.Sscan(text, &url, &first, &size, &lease, &profile); err != nil {
		return err
	}
	ctx := context.Background()
	var lapses atomic.Int64
	nodes := make([]*fabric.Node, size)
	for i := 0; i < size; i += largeJoinBatchSize {
		err := nodetest.RunConcurrently(min(largeJoinBatchSize, size-i), func(k int) (err error) {
			if nodes[i+k], err = fabric.Join(ctx, nodetest.Config(url, nodetest.NumberedPID(first+i+k), nodetest.WithLease(lease))); err == nil {
				go nodetest.CountExpiredLeases(ctx, nodes[i+k], &lapses)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	fmt.Println("joined")
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		order, pid, _ := strings.Cut(in.Text(), " ")
		if order != "memory" {
			for _, n := range nodes {
				v, changed := inside.Host(n).Members.View()
				for _, here := v.Find(pid); here != (order == "here"); _, here = v.Find(pid) {
					<-changed
					v, changed = inside.Host(n).Members.View()
				}
			}
			fmt.Println(time.Now().UnixNano())
			continue
		}
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		if profile != "-" {
			f := must(os.Create(profile))
			if err := errors.Join(pprof.WriteHeapProfile(f), f.Close()); err != nil {
				return err
			}
		}
		fmt.Printf("%.3f MB of heap and %.3f MB of stacks a member; %d leases ran out\n", float64(m.HeapAlloc)/float64(size)/1e6, float64(m.StackInuse)/float64(size)/1e6, lapses.Load())
	}
	return nil
}

// A memberHost is the test's handle on a process that runs many members.
type memberHost struct {
	*childProcess
	lines []string // lines that nextLine has not returned yet
}

func startMemberHost(t *testing.T, url string, first, size int, profile string) *memberHost {
	t.Helper()
	c := &memberHost{}
	cmd := nodetest.ChildCommand(os.Args[0], memberHostEnv, fmt.Sprintf("%s %d %d %d %s", url, first, size, *largeLease, profile))
	c.childProcess = spawn(t, fmt.Sprint("members from ", first), cmd, func(line []byte) { c.lines = append(c.lines, string(line)) })
	return c
}

// nextLine returns the next line of the process.
func (c *memberHost) nextLine() (line string) {
	c.t.Helper()
	c.until("its next line", func() bool {
		if len(c.lines) > 0 {
			line, c.lines = c.lines[0], c.lines[1:]
		}
		return line != ""
	})
	return line
}

// TestLargeFabric joins thousands of members that only renew their leases and follow the views, and logs
// what that and a restart of the server cost. docs/reference/benchmarks.md has the results.
func TestLargeFabric(t *testing.T) {
	if *largeFabricSize == 0 {
		t.Skip("SKIPPED: -members says how many members are to join")
	}
	s := natstest.StartSetup(t, 1, natstest.Setup{})
	began := time.Now()
	deadline := began.Add(7 * time.Minute)
	observer := nodetest.Join(t, s.URL(), "observer.host", nodetest.WithLease(*largeLease)) // a name with a dot begins a fabric of level 2
	var cohorts []*memberHost
	for first := 0; first < *largeFabricSize; first += membersPerProcess {
		profile := "-"
		if first == 0 && *largeProfile != "" {
			profile = *largeProfile
		}
		cohorts = append(cohorts, startMemberHost(t, s.URL(), first, min(membersPerProcess, *largeFabricSize-first), profile))
	}
	spent := func() (all, server time.Duration, memory int) {
		server, memory = processUsage(t, s.PID(0))
		for _, c := range cohorts {
			own, _ := processUsage(t, c.cmd.Process.Pid)
			all += own
		}
		return all, server, memory
	}
	for known := 0; known <= *largeFabricSize; {
		v, err := observer.AwaitMembers(natstest.Within(t, 10*time.Second), *largeFabricSize+1)
		if known = len(v.Members); err != nil {
			known = len(observer.View().Members)
		}
		members, server, memory := spent()
		t.Logf("%d members after %v; processor time: members %v, server %v; server's memory %d MB", known, time.Since(began).Round(time.Second/10), members, server, memory/1e6)
		if time.Now().After(deadline) {
			t.Fatal("it takes too long")
		}
	}
	for _, c := range cohorts {
		if got := c.nextLine(); got != "joined" {
			t.Fatal(got)
		}
	}
	t.Logf("all have joined after %v; the record of the view has %d bytes", time.Since(began).Round(time.Second/10), viewRecordSize(t, s.URL()))
	round := *largeLease * 3 / 8
	pause.For(t.Context(), round)
	members, server, _ := spent()
	pause.For(t.Context(), 2*round)
	endMembers, endServer, memory := spent()
	idle := (endMembers - members + endServer - server) / (2 * round / time.Second) // each second
	t.Logf("a round of renewals, each %v: members %v, server %v; server's memory %d MB", round, (endMembers-members)/2, (endServer-server)/2, memory/1e6)
	order := func(text string) (last time.Time) {
		for _, c := range cohorts {
			fmt.Fprintln(c.stdin, text)
		}
		for _, c := range cohorts {
			n := natstest.Must(strconv.ParseInt(c.nextLine(), 10, 64))(t)
			if at := time.Unix(0, n); at.After(last) {
				last = at
			}
		}
		return last
	}
	const quiet = 2 * time.Second
	cost := func(what, awaited string, act func()) {
		members, server, _ := spent()
		began := time.Now()
		act()
		took := time.Since(began)
		seen := order(awaited).Sub(began)
		pause.For(t.Context(), quiet)
		endMembers, endServer, _ := spent()
		all := endMembers - members + endServer - server - time.Duration(time.Since(began).Seconds()*float64(idle))
		t.Logf("one more %s takes %v, is seen by all after %v, and costs %v of processor time", what, took.Round(time.Millisecond), seen.Round(time.Millisecond), all.Round(10*time.Millisecond))
	}
	var one *fabric.Node
	for range 3 {
		cost("joins", "here one", func() { one = nodetest.Join(t, s.URL(), "one", nodetest.WithLease(*largeLease)) })
		cost("leaves", "gone one", func() { nodetest.Leave(t, one) })
	}
	logMemoryAndLapses := func() {
		for _, c := range cohorts {
			fmt.Fprintln(c.stdin, "memory")
			t.Log(c.nextLine())
		}
	}
	logMemoryAndLapses()

	stopped := time.Now()
	s.Stop(0)
	pause.For(t.Context(), time.Until(stopped.Add(time.Second)))
	s.Start(0)
	outage := time.Since(stopped)
	pause.For(t.Context(), *largeLease)
	_, server, _ = spent()
	t.Logf("the server was down for %v, and has used %v of processor time in the %v since", outage.Round(time.Second/10), server, *largeLease)
	logMemoryAndLapses()
}

// viewRecordSize returns the size of the stored record that lists the members.
func viewRecordSize(t *testing.T, url string) int {
	t.Helper()
	nc := natstest.Dial(t, url)
	e := natstest.Must(kv.New(nc, kv.Config{Name: "fab_t_production", Logger: slog.New(slog.DiscardHandler)}).Get(t.Context(), "v.members"))(t)
	return len(e.Value)
}
