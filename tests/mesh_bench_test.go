//go:build unix

package tests

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// BenchmarkAllBroadcast has five members that all broadcast 30,000 messages of 16 bytes at once. The
// server has its own process, and the metrics are those of BenchmarkCalls.
func BenchmarkAllBroadcast(b *testing.B) {
	const members, count = 5, 30_000
	for _, mode := range []fabric.Mode{fabric.Standard, fabric.Fast} {
		b.Run(mode.String(), func(b *testing.B) {
			round := func(m *mesh) func() {
				return func() {
					m.runRound((members-1)*count, func(from int) {
						for range count {
							m.check(m.broadcast(from))
						}
					})
				}
			}

			s := natstest.StartProcesses(b, 1)
			compareRounds(b, round(newPlainMesh(b, s, members)), round(newFabricMesh(b, s, members, mode)))
		})
	}
}

// BenchmarkSparse has 30 members that each send to each other member, too seldom for batching. The
// server is in the same process, so x-raw-cpu includes its time. The rate is fixed, so x-raw is 1.
func BenchmarkSparse(b *testing.B) {
	const members, roundTime = 30, 2 * time.Second
	for _, perSecond := range []int{10, 1} {
		b.Run(strconv.Itoa(perSecond)+"-a-second", func(b *testing.B) {
			interval := time.Second / time.Duration(perSecond)
			count := int(roundTime / interval)
			round := func(m *mesh) func() {
				return func() {
					m.runRound((members-1)*count, func(from int) {
						time.Sleep(interval * time.Duration(from) / members) // the members take turns
						for range count {
							for i := 1; i < members; i++ {
								m.check(m.send(from, (from+i)%members))
							}
							time.Sleep(interval) // after the last message, this awaits the acks
						}
					})
				}
			}

			s := natstest.StartCluster(b, 1)
			compareRounds(b, round(newPlainMesh(b, s, members)), round(newFabricMesh(b, s, members, fabric.Standard)))
		})
	}
}

// A mesh is a number of members in this process, which all send and receive messages of 16 bytes.
type mesh struct {
	b         *testing.B
	receivers []*meshReceiver
	send      func(from, to int) error
	broadcast func(from int) error
}

func newMesh(b *testing.B, members int) *mesh {
	m := &mesh{b: b}
	for range members {
		m.receivers = append(m.receivers, &meshReceiver{complete: make(chan struct{}, 1)})
	}
	return m
}

func newPlainMesh(b *testing.B, s *natstest.Cluster, members int) *mesh {
	m := newMesh(b, members)
	var conns []*nats.Conn
	var subjects []string
	for i, r := range m.receivers {
		nc := s.Connect(nats.NoEcho(), nats.SkipSubjectValidation())
		conns = append(conns, nc)
		subjects = append(subjects, "plain."+strconv.Itoa(i))
		for _, subject := range []string{subjects[i], "plain.all"} {
			sub := natstest.Must(nc.Subscribe(subject, func(*nats.Msg) { r.handle() }))(b)
			natstest.Check(b, sub.SetPendingLimits(-1, -1))
		}
		natstest.Flush(b, nc)
	}

	data := make([]byte, 16)
	m.send = func(from, to int) error { return conns[from].Publish(subjects[to], data) }
	m.broadcast = func(from int) error { return conns[from].Publish("plain.all", data) }
	return m
}

func newFabricMesh(b *testing.B, s *natstest.Cluster, members int, mode fabric.Mode) *mesh {
	m, ctx := newMesh(b, members), b.Context()
	var nodes []*fabric.Node
	for i, r := range m.receivers {
		n := nodetest.Join(b, s.URL(), nodetest.NumberedPID(i), nodetest.WithLease(time.Minute), func(c *fabric.Config) { c.Mode = mode })
		nodes = append(nodes, n)
		go n.Handle(ctx, 1, func(context.Context, *fabric.Message) ([]byte, error) {
			r.handle()
			return nil, nil
		})
	}
	for _, n := range nodes {
		natstest.Must(n.AwaitMembers(ctx, members))(b)
	}

	data := make([]byte, 16)
	m.send = func(from, to int) error { return nodes[from].Send(ctx, nodes[to].PID(), data) }
	m.broadcast = func(from int) error { return nodes[from].Broadcast(ctx, data) }
	return m
}

// check may be called from any goroutine.
func (m *mesh) check(err error) {
	if err != nil {
		m.b.Error(err)
	}
}

// runRound calls sendAll for all members at once, and waits until each has got want messages.
func (m *mesh) runRound(want int, sendAll func(from int)) {
	for _, r := range m.receivers {
		r.expect(want)
	}

	var senders sync.WaitGroup
	for from := range m.receivers {
		senders.Go(func() { sendAll(from) })
	}
	senders.Wait()

	timeout := time.After(nodetest.WaitTimeout)
	for i, r := range m.receivers {
		select {
		case <-r.complete:
		case <-timeout:
			m.b.Fatalf("member %d got fewer than %d messages", i, want)
		}
	}
}

// A meshReceiver does what most handlers do at least: it takes a mutex, and reads the clock.
type meshReceiver struct {
	complete chan struct{} // gets one value in each round, so it is never full

	mu          sync.Mutex // guards the fields below
	missing     int
	lastArrival time.Time
}

func (r *meshReceiver) expect(messages int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.missing = messages
}

func (r *meshReceiver) handle() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastArrival = time.Now()
	r.missing--
	if r.missing == 0 {
		r.complete <- struct{}{}
	}
}
