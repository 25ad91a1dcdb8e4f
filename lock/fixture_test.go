package lock_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/lockrecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

const (
	ttl        = fabric.DefaultLease
	stream     = "KV_fab_c_production"
	keyPrefix  = "$KV.fab_c_production."
	allLocks   = keyPrefix + "n._.lock.*"
	getSubject = "$JS.API.STREAM.MSG.GET." + stream
)

var mutex = lock.Config{}

func subjectOf(name string) string { return keyPrefix + lockrecord.Key(name) }

func guest(c *fabric.Config) { c.Guest = true }

func leaseOf(d time.Duration) func(*fabric.Config) { return func(c *fabric.Config) { c.Lease = d } }

// A process is a node with a Locker, on a link that can be cut.
type process struct {
	*lock.Locker
	node *fabric.Node
	link *natstest.Link
}

func join(t *testing.T, s *natstest.Server, pid string, cfg lock.Config, tune ...func(*fabric.Config)) process {
	t.Helper()
	return joinOver(t, s.Link(), pid, cfg, tune...)
}

func joinOver(t *testing.T, link *natstest.Link, pid string, cfg lock.Config, tune ...func(*fabric.Config)) process {
	t.Helper()
	nodeConfig := fabric.Config{Cluster: "c", PID: fabric.PID(pid), NATS: link.Options(), Logger: natstest.Logger(t, pid)}
	for _, f := range tune {
		f(&nodeConfig)
	}
	node := natstest.Must(fabric.Join(natstest.Within(t, 5*time.Minute), nodeConfig))(t)
	t.Cleanup(func() { node.Leave(natstest.Within(t, time.Second)) })
	return process{natstest.Must(lock.New(node, cfg))(t), node, link}
}

func (p process) acquire(t *testing.T, name string) *lock.Lock {
	t.Helper()
	return natstest.Must(p.Acquire(natstest.Within(t, 5*time.Minute), name))(t)
}

// enqueue starts an Acquire, and returns once it has had time to take its place. The result is nil after an error.
func (p process) enqueue(t *testing.T, name string) <-chan *lock.Lock {
	ctx := natstest.Within(t, time.Hour)
	result := natstest.Go(func() *lock.Lock { held, _ := p.Acquire(ctx, name); return held })
	time.Sleep(10 * time.Millisecond)
	return result
}

// crash ends the node without letting it write anything.
func (p process) crash() {
	p.link.Sever()
	ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
	defer cancel()
	p.node.Leave(ctx)
}

func (p process) wantTaken(t *testing.T, name string) {
	t.Helper()
	if _, err := p.TryAcquire(natstest.Within(t, time.Second), name); !errors.Is(err, lock.ErrTaken) || errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("TryAcquire(%q) = %v, want ErrTaken", name, err)
	}
}

// wantFree checks that TryAcquire gets the lock at once, and releases it.
func (p process) wantFree(t *testing.T, name string) {
	t.Helper()
	release(t, natstest.Must(p.TryAcquire(natstest.Within(t, 100*time.Millisecond), name))(t))
}

func release(t *testing.T, held *lock.Lock) {
	t.Helper()
	natstest.Check(t, held.Release(natstest.Within(t, time.Minute)))
}

// successor waits for the next holder, and checks that last has stopped and has a lower token.
func successor(t *testing.T, last *lock.Lock, limit time.Duration, waiter <-chan *lock.Lock) *lock.Lock {
	t.Helper()
	next := natstest.AwaitWithin(t, limit, "the next holder", waiter)
	if next == nil {
		t.Fatal("Acquire failed")
	}
	if last.Context().Err() == nil || next.Token() <= last.Token() {
		t.Fatalf("token %d follows %d, whose context has the cause %v", next.Token(), last.Token(), context.Cause(last.Context()))
	}
	return next
}

// stored returns the subjects in a stream that match filter.
func stored(t *testing.T, nc *nats.Conn, stream, filter string) []string {
	t.Helper()
	info := natstest.Must(natstest.Stream(t, natstest.JetStream(t, nc), stream).Info(t.Context(), jetstream.WithSubjectFilter(filter)))(t)
	return slices.Collect(maps.Keys(info.State.Subjects))
}
