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

// A memberGroup is the members that run in this process, each with its own connection.
type memberGroup struct {
	b       *testing.B
	cluster memberCluster
	members []member
	tally   *natstest.Tally
	seq     atomic.Int64
}

// joinMemberGroup joins size members, -wave at a time. It returns when they all see each other, and reports
// how long that took.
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

// join joins member i under a new name.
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

// await waits until the given number of members each see number members.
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

// BenchmarkMembers measures, for each system and number of members, how long it takes until all members see
// everybody after a simultaneous join, until they see a member leave, and until they see that a killed
// member has failed. It also measures the idle cost of all members and their server, if they have one. An
// iteration is one leave and one kill.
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

// quietPeriod is the idle time before each measurement, so that the measured change is the first for a
// while, as most changes are.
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

// reportIdleCost reports what the members cost while nothing changes.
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
