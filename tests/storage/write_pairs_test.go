package storage

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/work"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
	"github.com/natsfabric/natsfabric/lock"
)

// A writeKind is something that a node stores, and for which its throttle has a class.
type writeKind struct {
	name string
	// prepare sets up n writes on the fabric's first node, and returns a function that makes one.
	prepare func(f *slowFabric, name string, n int) (write func(i int) error)
}

var writeKinds = []writeKind{
	{"release", func(f *slowFabric, name string, n int) func(int) error {
		terms := f.terms(name, n)
		return func(i int) error { return terms[i].Resign(f.ctx) }
	}},
	{"claim", func(f *slowFabric, name string, _ int) func(int) error {
		return func(i int) error {
			_, err := f.election(f.nodes[0], fmt.Sprint(name, i)).Campaign(f.ctx)
			return err
		}
	}},
	{"lock", func(f *slowFabric, name string, _ int) func(int) error {
		locker := natstest.Must(lock.New(f.nodes[0], lock.Config{}))(f.t)
		return func(i int) error {
			_, err := locker.Acquire(f.ctx, fmt.Sprint(name, i))
			return err
		}
	}},
	{"last-checkpoint", func(f *slowFabric, name string, _ int) func(int) error {
		group := f.strictGroup(name)
		task := work.New(f.ctx)
		task.Finish(nil)
		return func(i int) error { return group.Put(fabric.Held(task.Context()), 0, fmt.Sprint("k", i), nil) }
	}},
	{"group-checkpoint", func(f *slowFabric, name string, _ int) func(int) error {
		group := f.strictGroup(name)
		return func(i int) error { return group.Put(f.ctx, 0, fmt.Sprint("k", i), nil) }
	}},
	{"leader-checkpoint", func(f *slowFabric, name string, n int) func(int) error {
		terms := f.terms(name, n) // one term would make its writes one after the other
		return func(i int) error { return terms[i].Put(f.ctx, "position", nil) }
	}},
	{"report", func(f *slowFabric, name string, _ int) func(int) error {
		node := f.nodes[0]
		return func(i int) error {
			key := bucketkey.ConsumerReport(string(node.PID()), fmt.Sprint(name, i))
			_, err := inside.Host(node).Session.Bucket().Put(f.ctx, kv.Write{Key: key})
			return err
		}
	}},
}

// terms makes the first node win n elections.
func (f *slowFabric) terms(name string, n int) []*election.Term {
	terms := make([]*election.Term, n)
	natstest.Check(f.t, kv.Each(f.ctx, n, func(_ context.Context, i int) (err error) {
		terms[i], err = f.election(f.nodes[0], fmt.Sprint(name, i)).Campaign(f.ctx)
		return err
	}))
	return terms
}

// strictGroup makes the first node the only member of a group, and stores the fence of its index.
func (f *slowFabric) strictGroup(name string) *balance.Group {
	cfg := balance.Config{Group: name, Mode: balance.StrictIndex, OnChange: func(balance.Share) {}}
	group := natstest.Must(balance.Join(f.ctx, f.nodes[0], cfg))(f.t)
	natstest.Check(f.t, group.Put(f.ctx, 0, "first", nil))
	return group
}

// Each row has a burst of one kind, beside which the same node makes one write of each other kind.
func TestNoWriteWaitsForABurstOfAnotherKind(t *testing.T) {
	natstest.Gate(t)
	for _, kind := range writeKinds {
		natstest.RunBubble(t, kind.name, func(t *testing.T, s *natstest.Server) {
			newSlowFabric(t, s, 2).checkWritesBeside(kind)
		})
	}
}

func (f *slowFabric) checkWritesBeside(burstKind writeKind) {
	const burstSize, singleWriteLimit = 300, 2 * time.Second
	t := f.t
	burstWrite := burstKind.prepare(f, burstKind.name, burstSize)
	singleWrites := map[string]func(int) error{}
	for _, kind := range writeKinds {
		if kind.name != burstKind.name {
			singleWrites[kind.name] = kind.prepare(f, kind.name, 1)
		}
	}

	checkLeases := f.watchLeases()
	var writes sync.WaitGroup
	for i := range burstSize {
		writes.Go(func() {
			if err := burstWrite(i); err != nil {
				t.Errorf("write %d of the burst: %v", i, err)
			}
		})
	}
	time.Sleep(10 * burstWriteTime)

	began := time.Now()
	for name, write := range singleWrites {
		writes.Go(func() {
			err := write(0)
			if took := time.Since(began); err != nil || took > singleWriteLimit {
				t.Errorf("one %s = %v after %v, want nil within %v", name, err, took, singleWriteLimit)
			}
		})
	}
	writes.Wait()
	if rest := time.Since(began); rest <= singleWriteLimit {
		t.Errorf("the burst ended after %v, so a write that waits for it would pass", rest)
	}
	checkLeases()
}
