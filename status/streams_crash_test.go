package status_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/status"
)

// handleByKey postpones the key "later", fails for "broken", and handles all others.
func handleByKey(_ context.Context, m *consume.Message) error {
	switch m.Key {
	case "later":
		return consume.Postpone(24 * time.Hour)
	case "broken":
		return errors.New("no")
	}
	return nil
}

// troubledOrders are 46 subjects, of which handleByKey leaves 41 unhandled.
var troubledOrders = slices.Concat(
	slices.Repeat([]string{"orders.fine"}, 5), []string{"orders.broken"}, slices.Repeat([]string{"orders.later"}, 40))

func TestBacklogWhileAConsumerIsReplaced(t *testing.T) {
	natstest.Medium(t)
	natstest.RunBubble(t, "one server", func(t *testing.T, s *natstest.Server) {
		checkBacklogDuringReplacement(t, func() *nats.Conn { return s.Connect() }, 1)
	})
	t.Run("three servers", func(t *testing.T) {
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
			checkBacklogDuringReplacement(t, func() *nats.Conn {
				nc := natstest.Must(nats.Connect(memcluster.URLs, c.Link(0).Options()...))(t)
				t.Cleanup(nc.Close)
				return nc
			}, 3)
		})
	})
}

func checkBacklogDuringReplacement(t *testing.T, connect func() *nats.Conn, replicas int) {
	const lease = 10 * time.Second
	start := func(pid fabric.PID) (*fabric.Node, *nats.Conn) {
		nc := connect()
		node := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "shop", PID: pid, Conn: nc, Lease: lease}))(t)
		t.Cleanup(func() { node.Leave(context.Background()) })
		go func() { // Join may wait for the lease of the crashed member
			if c, err := consume.Join(t.Context(), node, consume.Config{Stream: "ORDERS", Group: "bills", KeyToken: 2}); err == nil {
				c.Handle(t.Context(), handleByKey)
			}
		}()
		return node, nc
	}
	observer := connect()
	js := natstest.JetStream(t, observer)
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}, Replicas: replicas})
	_, first := start("hook-1")
	time.Sleep(5 * time.Second) // it saves all cursors once, and later only those with messages
	for _, subject := range troubledOrders {
		natstest.Must(js.Publish(t.Context(), subject, nil))(t)
	}
	time.Sleep(15 * time.Second)

	first.Close()
	second, _ := start("hook-2")
	second.Request(natstest.Within(t, time.Second), "hook-1", nil) // it finds no responder, which reveals the failure

	var got status.Stream
	sawBound := false
	for i := range 20 {
		time.Sleep(time.Second)
		f := natstest.Must(status.Read(t.Context(), status.Config{Conn: observer, Cluster: "shop"}))(t)
		got = f.Streams[0]
		sawBound = sawBound || got.BehindAtMost
		if got.Behind < 41 || got.BehindUnknown {
			t.Fatalf("after %d s, the group is %s, want a backlog of 41 or a bound above", i, text(t, got))
		}
		if got.StuckKeys != 1 || got.PostponedKeys != 1 {
			t.Fatalf("after %d s, the group is %s, want one stuck and one postponed key", i, text(t, got))
		}
		if len(f.Problems) == 0 {
			t.Fatalf("after %d s, there is no problem, although a key is stuck", i)
		}
	}
	if !sawBound {
		t.Error("no snapshot had a bound, so none was taken while the partitions had no owner")
	}
	if got.Behind != 41 || got.BehindAtMost {
		t.Errorf("in the end, the group is %s, want a backlog of exactly 41", text(t, got))
	}
}

// The crashed member has not saved the cursors of its partitions without messages.
func TestBacklogAfterTheLastCrashIsABound(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{})
		o.consume("a", consume.Config{}, handleByKey)
		o.publishTo(slices.DeleteFunc(slices.Clone(troubledOrders), func(s string) bool { return s == "orders.broken" })...)
		time.Sleep(3 * time.Second)

		o.kill("a")
		time.Sleep(25 * time.Second)

		f := o.read(o.connectionOnlyConfig())
		if got := f.Streams[0]; got.Behind != 45 || !got.BehindAtMost {
			t.Errorf("the group is %s, want a backlog of at most 45", text(t, got))
		}
		if got := f.Streams[0].Oldest; !got.IsZero() {
			t.Errorf("Oldest = %v, want none, because only a postponed key is known to wait", got)
		}
		if problems := text(t, f.Problems); !strings.Contains(problems, "up to 45 messages are waiting") {
			t.Errorf("the problems are %s, want the backlog as a bound", problems)
		}
		exports(t, exposition(t, o.members["web"]), `natsfabric_stream_behind_at_most{fabric="shop/production",group="bills"} 1`)
	})
}

// These two warnings come from the reports, because the cursors alone do not show them.
func TestWarningsOutlastTheCrashOfTheirReporter(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{MaxAge: 2 * time.Minute})
		o.consume("a", consume.Config{Attempts: 1}, handleByKey)
		o.publishTo("orders.broken", "orders.later")
		o.after(65*time.Second, status.CodeConsumerStuck, status.CodeConsumerSkipped)

		o.kill("a")
		node := o.join("b")
		go func() {
			if c, err := consume.Join(t.Context(), node, consume.Config{Stream: "ORDERS", Group: "bills", KeyToken: 2, Attempts: 1}); err == nil {
				c.Handle(t.Context(), handleByKey)
			}
		}()

		cfg := o.connectionOnlyConfig()
		for range 24 {
			time.Sleep(500 * time.Millisecond)
			if got := o.read(cfg).Streams[0]; got.StuckKeys != 1 || got.LastAutoSkip == nil {
				t.Fatalf("the group is %s, want a stuck key and a skip", text(t, got))
			}
		}
	})
}

// A denied request gets no reply, and puts a line into the server's log. A watch must not repeat
// the request for each snapshot of a group whose partitions have no owner.
func TestWatchBacksOffFromADeniedStream(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{})
		o.consume("a", consume.Config{}, succeed)()
		o.holdPartitions("web")
		var requests atomic.Int32
		s.Intercept("$JS.API.STREAM.INFO.ORDERS", func([]byte) []byte { requests.Add(1); return nil })

		var backlog string
		for f, err := range status.Watch(natstest.Within(t, 20*time.Second), o.connectionOnlyConfig()) {
			if err == nil {
				backlog = f.Streams[0].BacklogText()
			}
		}

		if got := fmt.Sprint(backlog, " after ", requests.Load()); got != "? after 1" {
			t.Errorf("the backlog is %s requests, want ? after 1", got)
		}
	})
}

// holdPartitions makes a member hold the partitions of the group without consuming.
func (o *orderStream) holdPartitions(pid fabric.PID) {
	o.t.Helper()
	natstest.Must(balance.Join(o.t.Context(), o.members[pid], balance.Config{
		Group: "bills", Partitions: consumerecord.DefaultPartitions, Mode: balance.StrictIndex, OnChange: func(balance.Share) {},
	}))(o.t)
}
