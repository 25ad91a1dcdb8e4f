//go:build linux

package peers

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

var (
	memberCounts  = flag.String("members", "100", "how many members, several numbers separated by commas")
	joinBatchSize = flag.Int("wave", 0, "how many members join at once; 0: all. memberlist's first member cannot take in a thousand")
	idleDuration  = flag.Duration("idle", 20*time.Second, "for how long members do nothing, while their cost is measured")
)

// A memberGroup is members in this process, each with a connection of its own.
type memberGroup struct {
	b       *testing.B
	cluster memberCluster
	members []member
	tally   *natstest.Tally
	seq     atomic.Int64
}

// joinMemberGroup has so many join, -wave of them at once, and returns when all see all: how long
// that took.
func joinMemberGroup(b *testing.B, of membershipSystem, size int) (*memberGroup, time.Duration) {
	b.Helper()
	c := &memberGroup{b: b, cluster: of.open(b), members: make([]member, size), tally: natstest.NewTally(size)}
	b.Cleanup(func() {
		ctx := natstest.Within(b, waitTimeout)
		runConcurrently(size, func(i int) {
			if c.members[i] != nil {
				c.members[i].leave(ctx) // a leave that nobody is there to hear may fail
			}
		})
	})
	began := time.Now()
	c.join(0)
	at := cmp.Or(*joinBatchSize, size)
	for first := 1; first < size; first += at {
		runConcurrently(min(at, size-first), func(i int) { c.join(first + i) })
	}
	if b.Failed() {
		b.FailNow()
	}
	c.await(size, size)
	return c, time.Since(began)
}

// runConcurrently calls f for 0 to n-1 at once, and waits.
func runConcurrently(n int, f func(i int)) {
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { f(i) })
	}
	wg.Wait()
}

// join has member i join under a name that nobody had.
func (c *memberGroup) join(i int) {
	ctx, cancel := context.WithTimeout(c.b.Context(), 2*waitTimeout)
	defer cancel()
	m, err := c.cluster.join(ctx, fmt.Sprintf("m%d-%d", i, c.seq.Add(1)), func(members int) { c.tally.Saw(i, members) })
	if err != nil {
		c.b.Errorf("member %d: %v", i, err)
		return
	}
	c.members[i] = m
}

// await returns when so many members see a number of them.
func (c *memberGroup) await(number, members int) {
	c.b.Helper()
	agreed := c.tally.Agreed(number, members)
	progress := time.NewTicker(10 * time.Second)
	defer progress.Stop()
	deadline := time.After(3 * waitTimeout)
	for {
		select {
		case <-agreed:
			return
		case <-progress.C:
			fmt.Fprintf(os.Stderr, "%s: %d members are to see %d: %v\n", c.b.Name(), members, number, c.tally)
		case <-deadline:
			c.b.Fatalf("%d members never see %d: %v", members, number, c.tally)
		}
	}
}

// BenchmarkMembers is, for each kind of membership and number of members: how long it
// takes all to see all who join at once; all others to see one leave; all others to
// see a process end that was killed; and what it costs all together, with the server,
// if they have one, to do nothing. An iteration is one leave and one kill.
func BenchmarkMembers(b *testing.B) {
	for text := range strings.SplitSeq(*memberCounts, ",") {
		size := natstest.Must(strconv.Atoi(text))(b)
		for _, of := range membershipSystems {
			b.Run(fmt.Sprintf("members=%d/%s", size, of.name), func(b *testing.B) {
				c, joined := joinMemberGroup(b, of, size)
				var left, crashed []time.Duration
				for b.Loop() {
					left = append(left, c.leave())
					crashed = append(crashed, c.crash())
				}
				b.ReportMetric(joined.Seconds(), "join-s") // the loop begins with no metrics
				reportPercentiles(b, "leave", left)
				reportPercentiles(b, "crash", crashed)
				c.reportIdleCost()
			})
		}
	}
}

// quietPeriod is for how long nothing happens before something is measured, so that it is the
// first change for a while, as most are.
const quietPeriod = 3 * time.Second

// leave has the last member leave, and another join in its place.
func (c *memberGroup) leave() time.Duration {
	size := len(c.members)
	<-time.After(quietPeriod)
	last := c.members[size-1]
	c.members[size-1] = nil
	c.tally.Saw(size-1, 0)
	ctx := natstest.Within(c.b, waitTimeout)
	began := time.Now()
	natstest.Check(c.b, last.leave(ctx))
	c.await(size-1, size-1)
	took := time.Since(began)
	c.join(size - 1)
	if c.b.Failed() {
		c.b.FailNow()
	}
	c.await(size, size)
	return took
}

// crash kills the process of one more member.
func (c *memberGroup) crash() time.Duration {
	size := len(c.members)
	victim := c.cluster.startVictim(c.b, fmt.Sprint("v", c.seq.Add(1)))
	c.await(size+1, size)
	<-time.After(quietPeriod)
	began := time.Now()
	victim.kill()
	c.await(size, size)
	return time.Since(began)
}

// reportIdleCost reports what it costs to do nothing.
func (c *memberGroup) reportIdleCost() {
	<-time.After(quietPeriod)
	sent0 := natstest.Must(c.cluster.messages())(c.b)
	cpu, began := cpuOf(c.b, os.Getpid()), time.Now()
	<-time.After(*idleDuration)
	used, took := cpuOf(c.b, os.Getpid())-cpu, time.Since(began)
	sent := natstest.Must(c.cluster.messages())(c.b)
	c.b.ReportMetric(float64(sent-sent0)/took.Seconds()/float64(len(c.members)), "idle-msg/s/member")
	c.b.ReportMetric(used.Seconds()/took.Seconds()*100, "idle-cpu-%")
}
