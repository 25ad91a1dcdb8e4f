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
	"github.com/natsfabric/natsfabric/internal/pause"
)

const (
	// successions is how many leaders are cut off at once.
	successions = 4
	// standing is the time that a new candidate gets to take its place, before the leader may be cut off.
	standing = 150 * time.Millisecond
	// maxLapses is how many leaders in a row may lose their leases before anybody cuts them off. After that
	// the benchmark fails with errBusy.
	maxLapses = 5
)

var errBusy = errors.New("leaders lose their leases without a reason: this machine is too busy, or --ttl too short")

// A contender is a leader, or waits to become one.
type contender struct {
	won chan error // capacity 1: receives nil when it leads, or the error
	cut func()     // closes its connection without leaving first
	end func()     // frees what remains after cut
}

// failover compares how long nobody leads after the leader's connection has ended. The fabric uses an
// election, and plain nats.go a key that lives for a lease. Several leaders are cut off in each burst,
// because how long a lease still lasts is a matter of luck.
func (s *Stage) failover(ctx context.Context) (*duel, error) {
	bucket, err := s.plainBucket(ctx)
	if err != nil {
		return nil, err
	}
	var plain, nodes []side
	for i := range successions {
		key := "leader-" + strconv.Itoa(i+1)
		p, err := s.succession(ctx, i, func(ctx context.Context, _ int) (*contender, error) { return s.standPlain(ctx, bucket, key) })
		if err != nil {
			return nil, err
		}
		n, err := s.succession(ctx, i, func(ctx context.Context, number int) (*contender, error) {
			return s.standNode(ctx, key, fmt.Sprintf("%s-%d", key, number))
		})
		if err != nil {
			return nil, err
		}
		plain, nodes = append(plain, p), append(nodes, n)
	}
	return &duel{plain: together(plain), fabric: together(nodes), least: successions, most: successions}, nil
}

// together returns a side that divides its work among sides. They work at the same time, and the result is
// the sum of their times.
func together(sides []side) side {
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

// succession prepares a contender that leads. In each piece of work, another contender begins to wait, and
// the leader is cut off. The measured time ends when the other one leads.
func (s *Stage) succession(ctx context.Context, which int, stand func(context.Context, int) (*contender, error)) (side, error) {
	number := 0
	var leader *contender
	next := func(ctx context.Context) (*contender, error) {
		number++
		return stand(ctx, number)
	}
	s.atEnd(func(context.Context) {
		if leader != nil {
			leader.cut()
			leader.end()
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
		for range maxLapses {
			heir, err := next(ctx)
			if err != nil {
				return 0, err
			}
			lapsed := false
			select {
			case err = <-heir.won: // the leader has lost its lease, although nobody has cut it off
				lapsed = true
			case <-time.After(standing + crashAfter(which+successions*number, s.Lease)):
			case <-ctx.Done():
				err = context.Cause(ctx)
			}
			began := time.Now()
			leader.cut()
			if err == nil && !lapsed {
				err = heir.wait(ctx)
			}
			took := time.Since(began)
			leader.end()
			leader = heir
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

func (c *contender) wait(ctx context.Context) error {
	select {
	case err := <-c.won:
		return err
	case <-ctx.Done():
		return fmt.Errorf("nobody took over: %w", context.Cause(ctx))
	}
}

// standNode makes a node that stands for election.
func (s *Stage) standNode(ctx context.Context, name, pid string) (*contender, error) {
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
	c := &contender{won: make(chan error, 1), cut: nc.Close}
	c.end = func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), events.LeaveTimeoutAfterLoss)
		defer cancel()
		node.Leave(ctx) // it fails: the connection is closed
	}
	e, err := election.New(node, election.Config{Name: name, Logger: cfg.Logger})
	if err != nil {
		c.cut()
		c.end()
		return nil, err
	}
	go func() {
		_, err := e.Campaign(node.Context())
		c.won <- err
	}()
	return c, nil
}

// plainBucket makes a bucket whose keys live for a lease.
func (s *Stage) plainBucket(ctx context.Context) (string, error) {
	js, err := s.streams()
	if err != nil {
		return "", err
	}
	name := s.Fabric + "-leader"
	_, err = js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: name, TTL: s.Lease, LimitMarkerTTL: time.Second})
	return name, err
}

// standPlain makes a plain connection that waits until it can create the leader's key.
func (s *Stage) standPlain(ctx context.Context, bucket, key string) (*contender, error) {
	nc, err := s.connect(s.Ep.Control...)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan struct{})
	c := &contender{won: make(chan error, 1), cut: nc.Close, end: func() { cancel(); <-done }}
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
