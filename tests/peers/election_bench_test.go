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

// BenchmarkElectionCrash measures the time from killing the leader's process with SIGKILL, at any point
// after a lease renewal, until the next leader knows that it leads. "exit" is the time until the kernel
// reports the process's exit, before which no candidate can prove the crash. An iteration is one kill for
// each system in turn.
func BenchmarkElectionCrash(b *testing.B) {
	for _, lease := range []time.Duration{300 * time.Millisecond, time.Second, 2 * time.Second} {
		b.Run("lease="+lease.String(), func(b *testing.B) {
			measureCrashes(b, startElectionRuns(b, lease, "fabric", "proof", "proof-unsynced", "proof-large", "protocol", "plainkv", "etcd"))
		})
	}
}

// BenchmarkClusterElectionCrash is BenchmarkElectionCrash on three servers, with a lease of 2 s.
func BenchmarkClusterElectionCrash(b *testing.B) {
	measureCrashes(b, startElectionRuns(b, 2*time.Second, "fabric-cluster", "etcd-cluster"))
}

func measureCrashes(b *testing.B, all []*electionRun) {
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
}

// crashLeader kills a leader process, measures how long next takes to lead, and then makes next resign.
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

// BenchmarkElectionResign measures the time from the leader's call to resign until the waiting candidate
// knows that it leads. An iteration is ten handovers for each system in turn.
func BenchmarkElectionResign(b *testing.B) {
	measureResignations(b, startElectionRuns(b, 5*time.Second, "fabric", "unsynced", "plainkv", "etcd"))
}

// BenchmarkClusterElectionResign is BenchmarkElectionResign on three servers. Each candidate is given all of them.
func BenchmarkClusterElectionResign(b *testing.B) {
	measureResignations(b, startElectionRuns(b, 5*time.Second, "fabric-cluster", "etcd-cluster"))
}

func measureResignations(b *testing.B, all []*electionRun) {
	const turns = 10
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

var electionCount = flag.Int("elections", 1000, "in how many elections one process is a candidate")

// BenchmarkElectionIdle measures the processor time that idle elections with leases of 5 s use, in percent
// of one core. It reports the server, the leaders' processes, and one process that waits as a candidate in
// all elections. An iteration is 20 s for all systems at once.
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

// startManyCandidates starts a process that campaigns in n elections, beginning with the one numbered
// first. If lead is set, it returns when the process leads all of them.
func (c *electionRun) startManyCandidates(id string, first, n int, lead bool) *process {
	c.b.Helper()
	how := "stand"
	if lead {
		how = "lead"
	}
	return startRole(c.b, "stander", c.name, c.url, fmt.Sprint("e", first), id, c.lease.String(), fmt.Sprint(first), fmt.Sprint(n), how)
}

// campaignInAll starts the campaigns of all candidates, which share one connection, and one session if the
// system has sessions. If lead is set, it returns when they all lead, and otherwise when they have all
// begun to wait.
func campaignInAll(ctx context.Context, all []candidate, lead bool) error {
	for _, c := range all {
		if lead {
			if err := c.campaign(ctx); err != nil {
				return err
			}
			continue
		}
		go c.campaign(ctx) // until the process exits
	}
	return settle(ctx)
}

// siblings returns n candidates that share the connection of first, which is a candidate in the election
// numbered from. They are for that election and the following ones.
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
