package bench

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/events"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
)

const (
	// parallelFailovers is the number of leaders that are disconnected at once.
	parallelFailovers = 4
	// candidateWarmup is the time that a new candidate gets to start waiting, before the leader is
	// disconnected.
	candidateWarmup = 150 * time.Millisecond
	// maxLostLeases is how many leaders in a row may lose their leases before they are disconnected. After
	// that, the benchmark fails with errBusy.
	maxLostLeases = 5
)

var errBusy = errors.New("leaders keep losing their leases: this machine is too busy, or --ttl too short")

// A candidate is a leader, or is waiting to become one.
type candidate struct {
	won     chan error // capacity 1: receives nil when it leads, or the error
	cut     func()     // closes its connection without leaving first
	cleanup func()     // frees what remains after cut
}

// failover compares how long there is no leader after the leader's connection has closed. The fabric uses
// an election, and plain nats.go uses a key with the lease as its TTL. Each burst disconnects several
// leaders, because the remaining lease time varies from one to the next.
func (s *Stage) failover(ctx context.Context) (*comparison, error) {
	bucket, err := s.plainBucket(ctx)
	if err != nil {
		return nil, err
	}
	var plain, nodes []workload
	for i := range parallelFailovers {
		key := "leader-" + strconv.Itoa(i+1)
		p, err := s.failoverWorkload(ctx, i, func(ctx context.Context, _ int) (*candidate, error) { return s.plainCandidate(ctx, bucket, key) })
		if err != nil {
			return nil, err
		}
		n, err := s.failoverWorkload(ctx, i, func(ctx context.Context, number int) (*candidate, error) {
			return s.fabricCandidate(ctx, key, fmt.Sprintf("%s-%d", key, number))
		})
		if err != nil {
			return nil, err
		}
		plain, nodes = append(plain, p), append(nodes, n)
	}
	return &comparison{plain: inParallel(plain), fabric: inParallel(nodes), minOps: parallelFailovers, maxOps: parallelFailovers}, nil
}

// inParallel returns a workload that divides its operations among several that run concurrently. The result
// is the sum of their times.
func inParallel(sides []workload) workload {
	return func(ctx context.Context, n int) (sum time.Duration, err error) {
		took, errs := make([]time.Duration, len(sides)), make([]error, len(sides))
		var wg sync.WaitGroup
		for i, side := range sides {
			wg.Go(func() { took[i], errs[i] = side(ctx, n/len(sides)) })
		}
		wg.Wait()
		for _, t := range took {
			sum += t
		}
		return sum, errors.Join(errs...)
	}
}

// failoverWorkload starts a leader. Each operation starts another candidate and disconnects the leader. The
// measured time ends when the other candidate leads.
func (s *Stage) failoverWorkload(ctx context.Context, which int, stand func(context.Context, int) (*candidate, error)) (workload, error) {
	number := 0
	var leader *candidate
	next := func(ctx context.Context) (*candidate, error) {
		number++
		return stand(ctx, number)
	}
	s.onClose(func(context.Context) {
		if leader != nil {
			leader.cut()
			leader.cleanup()
		}
	})
	var err error
	if leader, err = next(ctx); err != nil {
		return nil, err
	}
	if err := leader.wait(ctx); err != nil {
		return nil, err
	}
	once := func(ctx context.Context) (time.Duration, error) {
		for range maxLostLeases {
			successor, err := next(ctx)
			if err != nil {
				return 0, err
			}
			lapsed := false
			select {
			case err = <-successor.won: // the leader lost its lease before it was disconnected
				lapsed = true
			case <-time.After(candidateWarmup + crashAfter(which+parallelFailovers*number, s.Lease)):
			case <-ctx.Done():
				err = context.Cause(ctx)
			}
			began := time.Now()
			leader.cut()
			if err == nil && !lapsed {
				err = successor.wait(ctx)
			}
			took := time.Since(began)
			leader.cleanup()
			leader = successor
			if err != nil || !lapsed {
				return took, err
			}
		}
		return 0, errBusy
	}
	return func(ctx context.Context, n int) (sum time.Duration, err error) {
		for range n {
			took, err := once(ctx)
			if err != nil {
				return 0, err
			}
			sum += took
		}
		return sum, nil
	}, nil
}

// crashAfter returns when to cut off a leader. It spreads these moments over the time between two
// renewals, because they decide how long the lease still lasts.
func crashAfter(number int, lease time.Duration) time.Duration {
	_, part := math.Modf(float64(number) * math.Phi)
	return time.Duration(part * float64(lease) * 3 / 4)
}

func (c *candidate) wait(ctx context.Context) error {
	select {
	case err := <-c.won:
		return err
	case <-ctx.Done():
		return fmt.Errorf("nobody took over: %w", context.Cause(ctx))
	}
}

// fabricCandidate starts a node that campaigns in an election.
func (s *Stage) fabricCandidate(ctx context.Context, name, pid string) (*candidate, error) {
	nc, err := s.connect()
	if err != nil {
		return nil, err
	}
	cfg := s.config(pid)
	cfg.Conn, cfg.URL, cfg.NATS, cfg.Control = nc, "", nil, nil
	cfg.Inbox.Off = true
	node, err := fabric.Join(ctx, cfg)
	if err != nil {
		nc.Close()
		return nil, err
	}
	c := &candidate{won: make(chan error, 1), cut: nc.Close}
	c.cleanup = func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), events.LeaveTimeoutAfterLoss)
		defer cancel()
		node.Leave(ctx) // it fails: the connection is closed
	}
	e, err := election.New(node, election.Config{Name: name, Logger: cfg.Logger})
	if err != nil {
		c.cut()
		c.cleanup()
		return nil, err
	}
	go func() {
		_, err := e.Campaign(node.Context())
		c.won <- err
	}()
	return c, nil
}

// plainBucket creates a bucket whose keys expire after a lease.
func (s *Stage) plainBucket(ctx context.Context) (string, error) {
	js, err := s.openJetStream()
	if err != nil {
		return "", err
	}
	name := s.Fabric + "-leader"
	_, err = js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: name, TTL: s.Lease, LimitMarkerTTL: time.Second})
	return name, err
}

// plainCandidate opens a plain connection that waits until it can create the leader's key.
func (s *Stage) plainCandidate(ctx context.Context, bucket, key string) (*candidate, error) {
	nc, err := s.connect(s.Ep.Control...)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan struct{})
	c := &candidate{won: make(chan error, 1), cut: nc.Close, cleanup: func() { cancel(); <-done }}
	kv, err := keyValue(ctx, nc, s.Ep.Domain, bucket)
	if err != nil {
		cancel()
		nc.Close()
		return nil, err
	}
	go func() {
		defer close(done)
		rev, err := takeKey(ctx, kv, key, s.Lease)
		c.won <- err
		if err == nil {
			renewKey(ctx, kv, key, rev, s.Lease)
		}
	}()
	return c, nil
}

func keyValue(ctx context.Context, nc *nats.Conn, domain, bucket string) (jetstream.KeyValue, error) {
	js, err := cli.JetStream(nc, domain)
	if err != nil {
		return nil, err
	}
	return js.KeyValue(ctx, bucket)
}

// takeKey creates a leader's key as soon as there is none.
func takeKey(ctx context.Context, kv jetstream.KeyValue, key string, lease time.Duration) (rev uint64, err error) {
	w, err := kv.Watch(ctx, key, jetstream.MetaOnly())
	if err != nil {
		return 0, err
	}
	defer w.Stop() // fails on a closed connection only
	tick := time.NewTicker(lease * 3 / 4)
	defer tick.Stop()
	for {
		if rev, err = kv.Create(ctx, key, nil); !errors.Is(err, jetstream.ErrKeyExists) {
			return rev, err
		}
		for held := true; held; {
			select {
			case e := <-w.Updates():
				held = e == nil || e.Operation() == jetstream.KeyValuePut
			case <-tick.C:
				held = false
			case <-ctx.Done():
				return 0, ctx.Err()
			}
		}
	}
}

// renewKey renews the key until ctx ends or a renewal fails, as it does when the connection has ended.
func renewKey(ctx context.Context, kv jetstream.KeyValue, key string, rev uint64, lease time.Duration) {
	for err := error(nil); err == nil && pause.For(ctx, lease*3/4) == nil; {
		rev, err = kv.Update(ctx, key, nil, rev)
	}
}
