//go:build linux

package peers

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
)

// BenchmarkElectionCrash is from SIGKILL of the process that leads, at any time since it
// renewed its lease, to the next leader's knowing that it leads; and, as "exit", to the
// process's end by the word of the kernel, before which there is no proof. An iteration
// is one kill for each electorate in turn.
func BenchmarkElectionCrash(b *testing.B) {
	for _, lease := range []time.Duration{300 * time.Millisecond, time.Second, 2 * time.Second} {
		b.Run("lease="+lease.String(), func(b *testing.B) {
			all := startElectionRuns(b, lease, "fabric", "proof", "proof-unsynced", "proof-large", "protocol", "plainkv", "etcd")
			standers := make([]candidate, len(all))
			ctx, cancel := context.WithCancel(b.Context()) // -timeout bounds it
			defer cancel()
			for i, c := range all {
				standers[i] = c.newCandidate(ctx)
			}
			for b.Loop() {
				for i, c := range all {
					c.crashLeader(ctx, standers[i])
				}
			}
			for i, c := range all {
				reportPercentiles(b, c.name, c.took)
				reportPercentiles(b, c.name+"-exit", c.exitTimes)
				b.ReportMetric(float64(slices.Max(c.sizes)), c.name+"-MiB")
				c.check("leave", standers[i].leave(ctx))
			}
		})
	}
}

// crashLeader kills a process that leads, has next lead, and takes it back.
func (c *electionRun) crashLeader(ctx context.Context, next candidate) {
	c.b.Helper()
	leader := c.startLeader()
	won := c.campaignAsync(ctx, next)
	<-time.After(rand.N(c.lease))
	exited := make(chan time.Time, 1)
	go func() { leader.cmd.Wait(); exited <- time.Now() }()
	c.sizes = append(c.sizes, leader.residentMiB(c.b))
	began := time.Now()
	leader.kill()
	c.took = append(c.took, (<-won).Sub(began))
	c.exitTimes = append(c.exitTimes, (<-exited).Sub(began))
	if c.b.Failed() {
		c.b.FailNow()
	}
	c.check("resign", next.resign(ctx))
}

// BenchmarkElectionResign is from the leader's call to give up to the knowledge of the
// one who waited that it leads. An iteration is ten hand-overs for each electorate in
// turn.
func BenchmarkElectionResign(b *testing.B) {
	const turns = 10
	all := startElectionRuns(b, 5*time.Second, "fabric", "unsynced", "plainkv", "etcd")
	two := make([][2]candidate, len(all))
	ctx, cancel := context.WithCancel(b.Context()) // -timeout bounds it
	defer cancel()
	for i, c := range all {
		two[i] = [2]candidate{c.newCandidate(ctx), c.newCandidate(ctx)}
		c.check("campaign", two[i][0].campaign(ctx))
	}
	for b.Loop() {
		for i, c := range all {
			for range turns {
				c.handOver(ctx, two[i][0], two[i][1])
				two[i][0], two[i][1] = two[i][1], two[i][0]
			}
		}
	}
	for i, c := range all {
		reportPercentiles(b, c.name, c.took)
		c.check("resign", two[i][0].resign(ctx))
		for _, cand := range two[i] {
			c.check("leave", cand.leave(ctx))
		}
	}
}

func (c *electionRun) handOver(ctx context.Context, leader, next candidate) {
	c.b.Helper()
	won := c.campaignAsync(ctx, next)
	began := time.Now()
	c.check("resign", leader.resign(ctx))
	c.took = append(c.took, (<-won).Sub(began))
	if c.b.Failed() {
		c.b.FailNow()
	}
}

var electionCount = flag.Int("elections", 1000, "in how many elections one process stands")

// BenchmarkElectionIdle is the processor time that elections take in which nothing
// happens, under leases of 5 s: of the server, of the processes that lead, and of one
// process that stands in all elections, in percent of one core. An iteration is 20 s, for
// all electorates at once.
func BenchmarkElectionIdle(b *testing.B) {
	const window = 20 * time.Second
	for _, of := range []struct{ elections, leaders int }{{1, 1}, {*electionCount, 1}, {*electionCount, 10}} {
		b.Run(fmt.Sprint("elections=", of.elections, "/leaders=", of.leaders), func(b *testing.B) {
			all := startElectionRuns(b, 5*time.Second, "fabric", "plainkv", "etcd")
			type setup struct {
				server, stander *process
				leaders         []*process
			}
			setups := make([]setup, len(all))
			for i, c := range all {
				setups[i].server = c.srv
				share := of.elections / of.leaders
				for n := range of.leaders {
					setups[i].leaders = append(setups[i].leaders, c.startManyCandidates(fmt.Sprint("a", n), n*share, share, true))
				}
				setups[i].stander = c.startManyCandidates("b", 0, of.elections, false)
			}
			used := map[string]time.Duration{}
			account := func(sign time.Duration) {
				for i, c := range all {
					used[c.name+"-server"] += sign * setups[i].server.cpu(b)
					used[c.name+"-stander"] += sign * setups[i].stander.cpu(b)
					for _, p := range setups[i].leaders {
						used[c.name+"-leader"] += sign * p.cpu(b)
					}
				}
			}
			var took time.Duration
			for b.Loop() {
				account(-1)
				began := time.Now()
				<-time.After(window)
				account(1)
				took += time.Since(began)
			}
			for name, d := range used {
				b.ReportMetric(d.Seconds()/took.Seconds()*100, name+"-cpu-%")
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

// startManyCandidates starts a process that stands in n elections, beginning with the one numbered first. If lead is
// set, the process leads all of them when many returns.
func (c *electionRun) startManyCandidates(id string, first, n int, lead bool) *process {
	c.b.Helper()
	how := "stand"
	if lead {
		how = "lead"
	}
	return startRole(c.b, "stander", c.name, c.url, fmt.Sprint("e", first), id, c.lease.String(), fmt.Sprint(first), fmt.Sprint(n), how)
}

// campaignInAll has this process stand in the elections that all names, over one connection and under one
// session where the electorate has sessions. If lead is set, it returns when this process leads all of
// them, and otherwise when all of its candidates have begun to wait.
func campaignInAll(ctx context.Context, all []candidate, lead bool) error {
	for _, c := range all {
		if lead {
			if err := c.campaign(ctx); err != nil {
				return err
			}
			continue
		}
		go c.campaign(ctx) // for ever
	}
	return settle(ctx)
}

// siblings returns n candidates of the process of first, which stands in the election numbered from. They
// stand in that election and the ones after it.
func siblings(first candidate, from, n int, lease time.Duration) ([]candidate, error) {
	all := []candidate{first}
	for i := from + 1; i < from+n; i++ {
		next, err := sibling(first, fmt.Sprint("e", i), lease)
		if err != nil {
			return nil, err
		}
		all = append(all, next)
	}
	return all, nil
}

// sibling is a candidate for another election in the process of c.
func sibling(c candidate, name string, lease time.Duration) (candidate, error) {
	switch c := c.(type) {
	case *fabricCandidate:
		return newFabricCandidate(c.node, election.Config{Name: name})
	case *plainCandidate:
		return newPlainCandidate(c.nc, c.kv, name, c.id, lease), nil
	case *etcdCandidate:
		return newEtcdCandidate(c.client, c.session, name, c.id), nil
	}
	return nil, fmt.Errorf("%T has no siblings", c)
}
