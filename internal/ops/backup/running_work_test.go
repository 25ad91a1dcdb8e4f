package backup

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var seed = flag.Uint64("backup.seed", 1, "the seed for the moments, distances and faults of the backups")

var chainStreams = []string{"ORDERS", "BILLS", "SHIP", "DONE"}

// A chain is real work. The first two groups commit their outputs:
//
//	leader -> ORDERS -> group -> BILLS -> group -> SHIP -> group -> mail -> DONE
type chain struct {
	*site
	running context.Context
	stop    func()
	wg      sync.WaitGroup
	term    *election.Term
	ordered atomic.Int64 // the leader's latest checkpoint
}

func startChain(s *site) *chain {
	ctx, cancel := context.WithCancel(s.t.Context())
	c := &chain{site: s, running: ctx}
	node := s.join("worker")
	c.stop = sync.OnceFunc(func() {
		cancel()
		node.Leave(s.ctx())
		c.wg.Wait()
	})
	s.t.Cleanup(c.stop)
	c.term = natstest.Must(natstest.Must(election.New(node, election.Config{Name: "feed"}))(s.t).Campaign(s.ctx()))(s.t)

	for i, from := range chainStreams[:3] {
		to := chainStreams[i+1]
		cfg := consume.Config{Stream: from, Group: strings.ToLower(from), KeyToken: 2, SaveEvery: 100 * time.Millisecond}
		if to != "DONE" {
			cfg.Output = consume.Output{Stream: to, Progress: to + ".progress"}
		}
		group := natstest.Must(consume.Join(s.ctx(), node, cfg))(s.t)
		c.wg.Go(func() {
			group.Handle(ctx, func(ctx context.Context, m *consume.Message) error {
				time.Sleep(5 * time.Millisecond)
				if to == "DONE" {
					return node.SendMsg(ctx, &fabric.Message{To: "worker", Mode: fabric.Durable, Data: m.Data})
				}
				m.Publish(to+"."+m.Key, m.Data)
				return nil
			})
		})
	}
	c.wg.Go(func() {
		node.Handle(ctx, 4, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
			time.Sleep(30 * time.Millisecond)
			_, err := s.js.Publish(ctx, "DONE.k", m.Data)
			return nil, err
		})
	})
	return c
}

// startOrders starts a chain on new streams. Its leader publishes an order in each interval, and
// then stores its number in three values, of which the second has several pages.
func startOrders(s *site, replicas int, interval time.Duration) *chain {
	for _, name := range chainStreams {
		s.create(jetstream.StreamConfig{Name: name, Replicas: replicas, AllowAtomicPublish: true, AllowRollup: true}, 0)
	}
	c := startChain(s)
	retry := func(f func(context.Context) error) {
		pause.Retry(c.running, pause.AnyError, func() error {
			ctx, cancel := context.WithTimeout(c.running, 2*time.Second)
			defer cancel()
			return f(ctx)
		})
	}
	c.wg.Go(func() {
		for n := int64(1); c.running.Err() == nil; n++ {
			retry(func(ctx context.Context) error {
				_, err := s.js.Publish(ctx, fmt.Sprint("ORDERS.k", n%7), fmt.Append(nil, n), jetstream.WithMsgID(fmt.Sprint(n)))
				return err
			})
			for i, width := range []int{1, 9000, 1} {
				retry(func(ctx context.Context) error {
					return c.term.Put(ctx, fmt.Sprint("v", i), fmt.Appendf(nil, "%*d", width, n))
				})
				time.Sleep(interval / 3)
			}
			c.ordered.Store(n)
		}
	})
	natstest.Eventually(s.t, "the first orders", func() bool { return c.ordered.Load() > 3 })
	return c
}

// A savedChain is a backup, and the leader's checkpoint from before it began.
type savedChain struct {
	ordered int64
	file    []byte
}

func (c *chain) saveOver(nc *nats.Conn) savedChain {
	defer nc.Close()
	src := c.source("DONE")
	src.Client.Conn = nc
	ordered := c.ordered.Load()
	return savedChain{ordered: ordered, file: c.save(src)}
}

// finish restores a backup, lets the chain finish its work, and checks the results.
func (saved savedChain) finish(s *site, lastToken uint64) {
	t := s.t
	s.loseAndRestore(saved.file)
	s.wantWarnings()
	c := startChain(s)
	defer c.stop()
	if got := c.term.Token(); got <= lastToken {
		t.Errorf("the token is %d, want more than %d", got, lastToken)
	}

	var v [3]int64
	for i := range v {
		fmt.Sscan(string(natstest.Must(c.term.Get(s.ctx(), fmt.Sprint("v", i)))(t)), &v[i])
	}
	if v[2] < saved.ordered {
		t.Fatalf("the checkpoint is %d, want at least %d", v[2], saved.ordered)
	}
	if ofOneInstant := v[0] >= v[1] && v[1] >= v[2] && v[0] <= v[2]+1; !ofOneInstant {
		t.Fatalf("the values are %v, want those of one instant", v)
	}
	orders := int64(s.info("ORDERS").State.Messages)
	if orders < v[0] {
		t.Fatalf("there are %d orders, want the %d that the checkpoint counts", orders, v[0])
	}

	// A cursor that is ahead of its stream would skip a new order.
	orders++
	s.publish("ORDERS.k0", fmt.Sprint(orders), nil)
	for _, name := range slices.Backward(chainStreams) {
		counts := map[string]int{}
		var read uint64
		natstest.Eventually(t, "every order in "+name, func() bool {
			time.Sleep(time.Second)
			for _, m := range s.messages(name, read) {
				read = m.Seq
				if !strings.Contains(m.Subject, "progress") {
					counts[string(m.Data)]++
				}
			}
			return int64(len(counts)) >= orders
		})
		for n := range orders {
			if got := counts[fmt.Sprint(n+1)]; got == 0 || got > 1 && name != "DONE" {
				t.Fatalf("%s has order %d %d times, want once", name, n+1, got)
			}
		}
	}
}

// With the slow tests, this and the next test check 100 backups.
func TestBackupsOfRunningWork(t *testing.T) {
	natstest.Medium(t)
	for world := range uint64(22) {
		if world > 0 && natstest.Quick() {
			break
		}
		t.Log("seed", *seed, "world", world)
		bubble(t, func(t *testing.T, server *natstest.Server) {
			random := rand.New(rand.NewPCG(*seed, world))
			s := siteOn(t, server)
			c := startOrders(s, 1, 24*time.Millisecond)
			var backups []savedChain
			for range 3 {
				time.Sleep(time.Duration(random.IntN(200_000)) * time.Microsecond)
				link := server.Link()
				link.Delay(time.Duration(1000+random.IntN(12_000)) * time.Microsecond)
				backups = append(backups, c.saveOver(server.Connect(nats.InProcessServer(link))))
			}
			if err := c.term.Context().Err(); err != nil {
				t.Errorf("the term has ended during the backups: %v", err)
			}
			c.stop()

			for _, saved := range backups {
				saved.finish(s, s.info(bucketStream).State.LastSeq)
			}
		})
	}
}

func TestBackupsOfRunningWorkUnderFaults(t *testing.T) {
	natstest.Slow(t)
	const count, crashAt = 34, 31
	var backups []savedChain
	var lastToken uint64
	t.Run(fmt.Sprint("seed ", *seed), func(t *testing.T) {
		random := rand.New(rand.NewPCG(*seed, 0))
		cluster := natstest.StartProcesses(t, 3)
		url := cluster.URLs()[0] // the faults spare this server, because a backup does not reconnect
		s := newSite(t, natstest.Dial(t, url), fabric.Config{URL: url, Lease: 20 * time.Second})
		c := startOrders(s, 3, 90*time.Millisecond)

		streams := append([]string{bucketStream, mailStream}, chainStreams...)
		for n := range count {
			src := s.source("DONE")
			ordered := c.ordered.Load()
			var file bytes.Buffer
			done := natstest.Go(func() error {
				_, err := src.Save(s.ctx(), &file)
				return err
			})
			time.Sleep(time.Duration(random.IntN(60)) * time.Millisecond)
			switch {
			case n >= crashAt:
				cluster.Kill(1)
			case n%3 == 0:
				victim := 1 + random.IntN(2)
				cluster.Pause(victim)
				time.Sleep(300 * time.Millisecond)
				cluster.Resume(victim)
			default:
				stream := streams[random.IntN(len(streams))]
				cluster.LeaderOf(stream)
				cluster.StepDown(stream)
			}
			natstest.Check(t, <-done)
			backups = append(backups, savedChain{ordered: ordered, file: file.Bytes()})
		}
		c.stop()
		lastToken = s.info(bucketStream).State.LastSeq
	})

	// Fake time saves the wait for the old leases.
	for n, saved := range backups {
		t.Run(fmt.Sprint("backup ", n), func(t *testing.T) {
			bubble(t, func(t *testing.T, server *natstest.Server) {
				saved.finish(siteOn(t, server), lastToken)
			})
		})
	}
}
