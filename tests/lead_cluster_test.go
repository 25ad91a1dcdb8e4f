package tests

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// Leases on a cluster whose stream's leader dies.
const (
	steadyLease = 30 * time.Second // longer than JetStream takes no writes
	quickLease  = 2 * time.Second
	// maxWriteOutage is the longest time for which a cluster may refuse writes.
	maxWriteOutage = 30 * time.Second
	// maxResumeDelay is how long after the outage a suspended term may take to become valid again. An idle
	// machine needs less than a second.
	maxResumeDelay = 10 * time.Second
)

// startLeaderAndCandidate makes a node called name lead the election of the same name, and starts a second
// candidate. The channel receives that candidate's term.
func startLeaderAndCandidate(t *testing.T, urls string, name string, lease time.Duration) (*election.Term, <-chan *election.Term) {
	t.Helper()
	newCandidate := func(pid fabric.PID) *election.Election {
		n := nodetest.Join(t, urls, pid, func(c *fabric.Config) { c.Lease, c.NATS = lease, []nats.Option{nats.DontRandomize()} })
		return must(election.New(n, election.Config{Name: name, HoldOnSuspend: true}))
	}
	term := nodetest.Campaign(t, newCandidate(fabric.PID(name)))
	other := newCandidate(fabric.PID(name + "-other"))
	next := make(chan *election.Term, 1)
	go func() {
		term, err := other.Campaign(t.Context())
		if err == nil {
			next <- term
		}
	}()
	return term, next
}

// awaitStored returns when the bucket takes writes.
func awaitStored(t *testing.T, c *natstest.Cluster) time.Time {
	t.Helper()
	nc := c.Connect()
	defer nc.Close()
	ctx := natstest.Within(t, maxWriteOutage)
	for {
		try, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		m, err := nc.RequestWithContext(try, "$KV.fab_t_production.d.probe.x", nil)
		cancel()
		if err == nil && len(m.Data) > 0 && !slices.Contains([]string{"503", "408"}, m.Header.Get("Status")) {
			return time.Now()
		}
		if ctx.Err() != nil {
			t.Fatalf("the bucket takes no writes for %v: %v", maxWriteOutage, err)
		}
		if errors.Is(err, nats.ErrNoResponders) {
			<-try.Done()
		}
	}
}

// awaitValid waits until the term is valid, and returns the time.
func awaitValid(t *testing.T, term *election.Term) time.Time {
	t.Helper()
	nodetest.Until(t, func() error {
		return nodetest.ErrorUnless(term.Valid(), "the term is not valid: %v", context.Cause(term.Context()))
	})
	return time.Now()
}

// TestElectionOnAFailingCluster freezes the leader's server, kills the stream's leader, and then removes
// the majority. The first two faults must not affect a term with a lease of 30 s. A term with a lease of 2
// s is suspended, and then resumes as the same term.
func TestElectionOnAFailingCluster(t *testing.T) {
	natstest.Campaign(t)
	c := natstest.StartProcesses(t, 3)
	steady, steadyNext := startLeaderAndCandidate(t, c.URL(), "steady", steadyLease)
	quick, quickNext := startLeaderAndCandidate(t, c.URL(), "quick", quickLease)

	const frozen = 0 // everybody is connected to the first server
	for c.LeaderOf(nodetest.Bucket) == frozen {
		c.StepDown(nodetest.Bucket)
		awaitStored(t, c)
	}
	natstest.Check(t, steady.Confirm(natstest.Within(t, steadyLease)))
	c.Pause(frozen)
	began := time.Now()
	if err := steady.Confirm(natstest.Within(t, steadyLease)); err != nil {
		t.Errorf("Confirm while the server is frozen: %v", err)
	}
	t.Logf("the server was frozen: the long lease was renewed over another after %v", time.Since(began).Round(time.Millisecond))
	awaitValid(t, quick)
	c.Resume(frozen)
	c.WaitReady()
	awaitStored(t, c)

	bounds := natstest.WatchTimeBounds(t)
	// resumed waits until the bucket takes writes and the short lease is valid. It returns the first of these moments.
	resumed := func(after string) time.Time {
		stored := awaitStored(t, c)
		took := awaitValid(t, quick).Sub(stored)
		if t.Logf("%s: the short lease is valid %v after the bucket takes writes", after, took.Round(time.Millisecond)); took > maxResumeDelay {
			bounds.Missed("%s: a lease of %v is valid too late, want %v", after, quickLease, maxResumeDelay)
		}
		return stored
	}
	dead := c.LeaderOf(nodetest.Bucket)
	confirmed := time.Now()
	natstest.Check(t, steady.Confirm(natstest.Within(t, steadyLease)))
	c.Kill(dead)
	stored := resumed("the stream's leader was killed")
	// When the votes of the first round are split, there is no leader for longer than the lease.
	if without := stored.Sub(confirmed); !steady.Valid() && without < steadyLease*2/3 {
		t.Errorf("a lease of %v ran out while the stream had no leader for %v", steadyLease, without)
	}
	c.Start(dead)
	c.WaitReady()
	awaitValid(t, quick)

	for _, i := range []int{0, 1} {
		c.Kill(i)
	}
	lost := time.Now()
	believed := lost // when it last was, seen from before the look
	for now, ctx := lost, natstest.Within(t, nodetest.WaitTimeout); quick.Valid(); now = time.Now() {
		believed = now
		if pause.For(ctx, 2*time.Millisecond) != nil {
			t.Fatal("a lease is believed in without a majority")
		}
	}
	if took := believed.Sub(lost); took > quickLease {
		t.Errorf("a lease of %v was believed in %v after the majority was lost", quickLease, took)
	}
	select {
	case term := <-quickNext:
		t.Errorf("term %d was begun without a majority", term.Number())
	case term := <-steadyNext:
		t.Errorf("term %d was begun without a majority", term.Number())
	case <-time.After(2 * quickLease):
	}
	for _, i := range []int{0, 1} {
		c.Start(i)
	}
	resumed("the majority is back")
}
