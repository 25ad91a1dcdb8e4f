package values_test

import (
	"fmt"
	"maps"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/values"
)

// This file has the fixtures of the package's tests.

const keyPrefix = "$KV.fab_t_production.u.cfg."

func join(t *testing.T, link *natstest.Link, pid fabric.PID, tune ...func(*fabric.Config)) *fabric.Node {
	t.Helper()
	return nodetest.Join(t, "", pid, append(tune, nodetest.WithLink(link), withLogger(t))...)
}

func joinCluster(t *testing.T, link *memcluster.Link, pid fabric.PID, tune ...func(*fabric.Config)) *fabric.Node {
	t.Helper()
	withLink := func(c *fabric.Config) { c.NATS = link.Options() }
	return nodetest.Join(t, memcluster.URLs, pid, append(tune, withLink, withLogger(t))...)
}

func withLogger(t *testing.T) func(*fabric.Config) {
	return func(c *fabric.Config) { c.Logger = natstest.Logger(t, string(c.PID)) }
}

func passive(c *fabric.Config) { c.Passive = true }

func smallBucket(c *fabric.Config) { c.BucketBytes = 1 << 20 }

func setOf(t *testing.T, node *fabric.Node) *values.Set {
	t.Helper()
	return natstest.Must(values.New(node, values.Config{Name: "cfg"}))(t)
}

// open returns the set of a new node.
func open(t *testing.T, s *natstest.Server, pid fabric.PID, tune ...func(*fabric.Config)) *values.Set {
	t.Helper()
	return setOf(t, join(t, s.Link(), pid, tune...))
}

func put(t *testing.T, set *values.Set, key, value string) values.Entry {
	t.Helper()
	return natstest.Must(set.Put(natstest.Within(t, 2*time.Minute), key, []byte(value)))(t)
}

func increment(old []byte) ([]byte, error) {
	n, _ := strconv.Atoi(string(old))
	return fmt.Append(nil, n+1), nil
}

func keep(old []byte) ([]byte, error) { return old, nil }

// A state has the values of a set by key.
type state map[string]string

func stateOf(entries []values.Entry) state {
	s := state{}
	for _, e := range entries {
		s[e.Key] = string(e.Value)
	}
	return s
}

func list(t *testing.T, set *values.Set) state {
	t.Helper()
	return stateOf(natstest.Must(set.List(natstest.Within(t, 2*time.Minute), ""))(t))
}

func cached(t *testing.T, set *values.Set) state {
	t.Helper()
	return stateOf(natstest.Must(set.Cached(natstest.Within(t, time.Minute)))(t).Entries())
}

// A follower knows what a program would that applies only the changes of each view.
type follower struct {
	mu        sync.Mutex
	state     state
	revisions map[string]uint64 // the highest of each key, also after its deletion
	wentBack  []string
}

func follow(t *testing.T, set *values.Set, prefix string) *follower {
	f := &follower{state: state{}, revisions: map[string]uint64{}}
	done := natstest.Go(func() error {
		for view, err := range set.Watch(t.Context(), prefix) {
			if err != nil {
				return err
			}
			f.apply(view)
		}
		return nil
	})
	t.Cleanup(func() { <-done })
	return f
}

func (f *follower) apply(view values.View) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, key := range view.Changed {
		e, ok := view.Get(key)
		if !ok {
			delete(f.state, key)
			continue
		}
		if e.Revision <= f.revisions[key] {
			f.wentBack = append(f.wentBack, key)
		}
		f.revisions[key] = e.Revision
		f.state[key] = string(e.Value)
	}
}

func (f *follower) snapshot() (s state, wentBack []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.state), f.wentBack
}

// await fails unless the follower has the state want within limit.
func (f *follower) await(t *testing.T, want state, limit time.Duration) {
	t.Helper()
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		got, _ := f.snapshot()
		if maps.Equal(got, want) {
			return
		}
		if time.Since(began) > limit {
			t.Fatalf("after %v the watch has %.200v, want %.200v", limit, fmt.Sprint(got), fmt.Sprint(want))
		}
	}
}
