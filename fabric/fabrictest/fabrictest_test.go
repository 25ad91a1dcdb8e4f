package fabrictest_test

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// leaderClient gets a reply through each of 20 failovers, whenever in a request the leader crashes or is cut off.
func TestRequestsReachTheLeaderThroughFailovers(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		for _, pid := range []fabric.PID{"a", "b", "c"} {
			go runBilling(t.Context(), f.Join(pid))
		}
		client, last := leaderClient(f.Join("client")), 0
		request := func() fabric.PID {
			reply := natstest.Must(client.Request(natstest.Within(t, time.Minute), "invoice", nil))(t)
			number := natstest.Must(strconv.Atoi(string(reply.Data)))(t)
			if number <= last {
				t.Fatalf("invoice %d came after %d", number, last)
			}
			last = number
			return reply.From
		}
		for i := range 20 {
			leader, crash := request(), i%2 == 0
			time.Sleep(time.Duration(i) * 100 * time.Millisecond) // vary the time until the lease expires
			if crash {
				f.Crash(leader)
			} else {
				f.Disconnect(leader)
			}
			if next := request(); next == leader {
				t.Fatalf("failover %d: %s still replies", i, leader)
			}
			if crash {
				go runBilling(t.Context(), f.Join(leader))
			} else {
				f.Reconnect(leader)
			}
			time.Sleep(5 * time.Second)
		}
	})
}

func TestBalanceFollowsFaults(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		cfg := balance.Config{Group: "crawl", Mode: balance.StrictIndex, OnChange: func(balance.Share) {}}
		a := natstest.Must(balance.Join(t.Context(), f.Join("a"), cfg))(t)
		b := natstest.Must(balance.Join(t.Context(), f.Join("b"), cfg))(t)
		for _, step := range []struct {
			name  string
			fault func()
			want  string // the first index of a and of b
		}{
			{"no fault", func() {}, "0 1"},
			{"Disconnect", func() { f.Disconnect("a") }, "-1 0"},
			{"Reconnect", func() { f.Reconnect("a") }, "0 1"},
			{"StopServer", f.StopServer, "-1 -1"},
			{"StartServer", f.StartServer, "0 1"},
			{"StartServer again", f.StartServer, "0 1"},
			{"RestartServer", f.RestartServer, "0 1"},
			{"Crash", func() { f.Crash("a") }, "-1 0"},
		} {
			step.fault()
			time.Sleep(20 * time.Second)
			if got := fmt.Sprint(a.Share().First, b.Share().First); got != step.want {
				t.Errorf("after %s the first indices are %s, want %s", step.name, got, step.want)
			}
		}
		if a.Context().Err() == nil {
			t.Error("the group of the crashed node has not ended")
		}
		f.StopServer() // the cleanup must cope with that
	})
}

func TestConsumeSurvivesFaults(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		js := f.JetStream()
		natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.*"}})
		var handled sync.Map
		for _, pid := range []fabric.PID{"a", "b"} {
			c := natstest.Must(consume.Join(t.Context(), f.Join(pid), consume.Config{Stream: "ORDERS", Group: "billing", KeyToken: 2}))(t)
			ended := natstest.Go(func() error {
				return c.Handle(t.Context(), func(_ context.Context, m *consume.Message) error {
					handled.Store(m.Sequence, true)
					return nil
				})
			})
			t.Cleanup(func() { <-ended })
		}
		for _, fault := range []func(){func() {}, f.RestartServer, func() { f.Crash("a") }} {
			fault()
			time.Sleep(time.Second)
			for key := range 20 {
				ack := natstest.Must(js.Publish(t.Context(), fmt.Sprint("orders.", key), nil))(t)
				natstest.Eventually(t, fmt.Sprint("message ", ack.Sequence), func() bool { _, ok := handled.Load(ack.Sequence); return ok })
			}
		}
	})
}

// A waiter gets the lock after a fault of its holder, but only when the holder's context has been canceled.
func TestLockPassesOnAfterFaults(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		acquire := func(pid fabric.PID) *lock.Lock {
			locker := natstest.Must(lock.New(f.Join(pid), lock.Config{}))(t)
			return natstest.Must(locker.Acquire(natstest.Within(t, time.Minute), "order-17"))(t)
		}
		holder, held := fabric.PID("first"), acquire("first")
		for i, fault := range []func(fabric.PID){f.Crash, f.Disconnect} {
			fault(holder)
			holder = fabric.PID(fmt.Sprint("waiter-", i))
			next := acquire(holder)
			if held.Context().Err() == nil || next.Token() <= held.Token() {
				t.Errorf("%s got token %d while token %d had the error %v", holder, next.Token(), held.Token(), held.Context().Err())
			}
			_ = held.Release(natstest.Within(t, time.Second)) // it is lost
			held = next
		}
		f.RestartServer()
		natstest.Check(t, held.Release(natstest.Within(t, time.Minute)))
	})
}

// A node stays on the test's server, even if its options are replaced, and faults find it by a PID that Join chose.
func TestJoinConfigures(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		node := f.Join("", func(c *fabric.Config) { c.Lease, c.NATS = 2*time.Second, []nats.Option{nats.Name("mine")} })
		if node.Lease() != 2*time.Second {
			t.Errorf("the lease is %v, want 2s", node.Lease())
		}
		f.Crash(node.PID())
		natstest.Await(t, "the node to close", node.Context().Done())
	})
}

func TestFaultsNeedARunningNode(t *testing.T) {
	fake, done := newExampleT()
	defer done()
	f := fabrictest.New(fake)
	f.Config("a")
	f.Crash("a")
	f.Reconnect("a")
	f.Disconnect("b")
	if got := strings.Join(fake.errors, "\n"); len(fake.errors) != 2 || !strings.Contains(got, "has crashed") || !strings.Contains(got, `Disconnect("b")`) {
		t.Errorf("the errors are %q, want one for each misuse", fake.errors)
	}
}

// The server checks the age of a stream's messages when the stream is updated, and when one expires.
func TestMaxAgeFollowsFakeTime(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		js := fabrictest.New(t).JetStream()
		cfg := jetstream.StreamConfig{Name: "ORDERS", MaxAge: time.Minute}
		stream := natstest.Must(js.CreateOrUpdateStream(t.Context(), cfg))(t)
		checkMessages := func(when string, want uint64) {
			t.Helper()
			if got := natstest.Must(stream.Info(t.Context()))(t).State.Msgs; got != want {
				t.Errorf("%s, the stream has %d messages, want %d", when, got, want)
			}
		}
		natstest.Must(js.Publish(t.Context(), "ORDERS", nil))(t)
		time.Sleep(cfg.MaxAge / 2)
		natstest.Must(js.Publish(t.Context(), "ORDERS", nil))(t)

		natstest.Must(js.CreateOrUpdateStream(t.Context(), cfg))(t)
		checkMessages("after an update", 2)
		time.Sleep(cfg.MaxAge/2 + time.Second)
		checkMessages("after the first message has expired", 1)
	})
}

// After a restart, the server's shutdown leaves the flusher of an atomic stream asleep. A bubble
// that ended then would panic with "deadlock".
func TestEndsCleanlyAfterOutputsAndARestart(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		js := f.JetStream()
		natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.*"}})
		bills := natstest.CreateStream(t, js, jetstream.StreamConfig{
			Name: "BILLS", Subjects: []string{"bills.>"}, AllowAtomicPublish: true, AllowRollup: true,
		})
		c := natstest.Must(consume.Join(t.Context(), f.Join("a"), consume.Config{
			Stream: "ORDERS", Group: "billing", KeyToken: 2, Output: consume.Output{Stream: "BILLS", Progress: "bills.progress"},
		}))(t)
		ended := natstest.Go(func() error {
			return c.Handle(t.Context(), func(_ context.Context, m *consume.Message) error {
				m.Publish("bills.new", nil)
				return nil
			})
		})
		t.Cleanup(func() { <-ended })

		f.RestartServer()
		time.Sleep(10 * time.Second)
		natstest.Must(js.Publish(t.Context(), "orders.ada", nil))(t)
		time.Sleep(3 * time.Second)

		natstest.Must(bills.GetLastMsgForSubject(t.Context(), "bills.new"))(t)
	})
}
