package status_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
	"github.com/natsfabric/natsfabric/status/probe"
)

// An orderStream is the stream ORDERS, and the fabric in which the group "bills" consumes it.
type orderStream struct {
	*testFabric
	js jetstream.JetStream
}

func newOrderStream(t *testing.T, s *natstest.Server, cfg jetstream.StreamConfig) *orderStream {
	o := &orderStream{newTestFabric(t, s, "web"), natstest.Must(jetstream.New(s.Connect()))(t)}
	cfg.Name, cfg.Subjects = "ORDERS", []string{"orders.>"}
	natstest.CreateStream(t, o.js, cfg)
	return o
}

// consume starts a member of the group. stop makes it leave the group.
func (o *orderStream) consume(pid fabric.PID, cfg consume.Config, handler consume.Handler) (stop func()) {
	o.t.Helper()
	if o.members[pid] == nil {
		o.join(pid)
	}
	cfg.Stream, cfg.Group, cfg.KeyToken = "ORDERS", "bills", 2
	c := natstest.Must(consume.Join(o.t.Context(), o.members[pid], cfg))(o.t)
	ctx, cancel := context.WithCancel(o.t.Context())
	done := make(chan struct{})
	go func() { defer close(done); c.Handle(ctx, handler) }()
	stop = func() { cancel(); <-done }
	o.t.Cleanup(stop)
	time.Sleep(3 * time.Second)
	return stop
}

// publish stores n orders with different keys.
func (o *orderStream) publish(n int) {
	o.t.Helper()
	for i := range n {
		natstest.Must(o.js.Publish(o.t.Context(), fmt.Sprint("orders.", i), nil))(o.t)
	}
}

// after waits, checks the codes of the problems, and returns the group's status and the problems.
func (o *orderStream) after(wait time.Duration, want ...status.Code) (status.Stream, []status.Problem) {
	o.t.Helper()
	time.Sleep(wait)
	f := o.read(o.connectionOnlyConfig())
	if len(f.Streams) != 1 || !slices.Equal(codes(f), want) {
		o.t.Fatalf("the consumer groups are %s, and the problems %s; want the codes %q", text(o.t, f.Streams), text(o.t, f.Problems), want)
	}
	return f.Streams[0], f.Problems
}

func succeed(context.Context, *consume.Message) error { return nil }
func fail(context.Context, *consume.Message) error    { return errors.New("no") }

func TestConsumerThatCannotRead(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{MaxConsumers: 1})
		natstest.Must(o.js.CreateConsumer(t.Context(), "ORDERS", jetstream.ConsumerConfig{Durable: "archive"}))(t)
		began := time.Now()
		o.consume("a", consume.Config{}, succeed)
		o.after(0) // a short failure is not reported
		got, problems := o.after(12*time.Second, status.CodeConsumerFailing)
		if e := got.Error; e.PID != "a" || e.Operation != "read" || e.Since.Sub(began).Abs() > 2*time.Second || !strings.Contains(problems[0].Text, "maximum consumers") {
			t.Errorf("the error is %s, and the problem %q", text(t, e), problems[0].Text)
		}
		ready := probe.Handler(t.Context(), o.members["a"])
		checkProbe(t, ready, "/readyz", 503, "maximum consumers")

		natstest.Check(t, o.js.DeleteConsumer(t.Context(), "ORDERS", "archive"))
		o.after(7 * time.Second)
		checkProbe(t, ready, "/readyz", 200, "ok")
	})
}

func TestConsumerThatCannotStoreOutputs(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{})
		bills := jetstream.StreamConfig{
			Name: "BILLS", Subjects: []string{"bills.>"}, AllowAtomicPublish: true, AllowRollup: true, MaxMsgs: 1, Discard: jetstream.DiscardNew,
		}
		natstest.CreateStream(t, o.js, bills)
		natstest.Must(o.js.Publish(t.Context(), "bills.old", nil))(t)
		o.consume("a", consume.Config{Output: consume.Output{Stream: "BILLS", Progress: "bills.progress"}},
			func(_ context.Context, m *consume.Message) error { m.Publish("bills.of."+m.Key, nil); return nil })
		o.publish(5)
		if got, _ := o.after(25*time.Second, status.CodeConsumerFailing); got.Error.Operation != "output" || got.Behind != 5 {
			t.Errorf("the group is %s, want an error of the output and a backlog of 5", text(t, got))
		}
		bills.MaxMsgs = -1
		natstest.Must(o.js.UpdateStream(t.Context(), bills))(t)
		if got, _ := o.after(5 * time.Second); got.Behind != 0 {
			t.Errorf("the backlog is %d after the fix", got.Behind)
		}
	})
}

func TestBacklogOfAGroupWithoutMembers(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{})
		o.publish(3)
		o.consume("a", consume.Config{}, succeed)()
		o.after(time.Second) // nothing is waiting
		o.publish(5)
		for _, wait := range []time.Duration{time.Second, 61 * time.Minute} { // the member's report expires after an hour
			if got, _ := o.after(wait, status.CodeConsumerNoMembers); got.Behind != 5 || got.Members != 0 || got.Name != "ORDERS" {
				t.Errorf("after %v, the group is %s, want a backlog of 5", wait, text(t, got))
			}
			o.leave(slices.Collect(maps.Keys(o.members))...) // an idle hour is cheaper without members
		}
		o.consume("b", consume.Config{}, succeed)
		o.after(time.Second)
	})
}

// A group that was shut down with a stuck key is reported as having no members, because advice that needs a member would fail.
func TestGroupShutDownWithAStuckKey(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{})
		o.publish(1)
		stop := o.consume("a", consume.Config{}, fail)
		o.after(10*time.Second, status.CodeConsumerStuck)
		stop()
		if got, problems := o.after(time.Second, status.CodeConsumerNoMembers); got.Behind != 1 || !strings.Contains(problems[0].Fix, "consumer delete bills") {
			t.Errorf("the group is %s, and the fix %q", text(t, got), problems[0].Fix)
		}
		natstest.DeleteStream(t, o.js, "ORDERS")
		if got, _ := o.after(time.Second); !got.BehindUnknown {
			t.Errorf("without its stream, the group is %s", text(t, got))
		}
	})
}

func TestMessagesDeletedUnread(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{MaxMsgs: 5, FirstSeq: 1000})
		o.publish(1)
		o.consume("a", consume.Config{}, succeed)()
		o.after(time.Second) // the sequences before 1000 never existed
		o.publish(20)
		if got, _ := o.after(time.Second, status.CodeConsumerNoMembers, status.CodeConsumerMessagesLost); got.Lost != 15 || got.Behind != 5 {
			t.Errorf("without members, the group is %s, want 15 lost and 5 waiting", text(t, got))
		}
		o.consume("a", consume.Config{}, succeed)
		if got, _ := o.after(time.Second, status.CodeConsumerMessagesLost); got.Lost != 15 {
			t.Errorf("the group is %s, want 15 lost", text(t, got))
		}
		exports(t, exposition(t, o.members["web"]), `natsfabric_stream_lost_messages{fabric="shop/production",group="bills"} 15`)
	})
}

// A skip that the operator requested is not a problem. One that the group decided on is, until it is retried.
func TestOnlyAutomaticSkipsAreProblems(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o, group := newOrderStream(t, s, jetstream.StreamConfig{}), consume.Config{Stream: "ORDERS", Group: "bills"}
		o.publish(1)
		stop := o.consume("a", consume.Config{}, fail)
		o.after(10*time.Second, status.CodeConsumerStuck)
		natstest.Check(t, consume.SkipMessage(t.Context(), o.members["web"], group, 1))
		if got, _ := o.after(2 * time.Second); got.Skipped != 1 || got.LastSkip == nil {
			t.Errorf("after the skip, the group is %s", text(t, got))
		}
		stop()

		o.publish(1)
		o.consume("a", consume.Config{Attempts: 1}, fail)()
		o.consume("a", consume.Config{}, succeed)
		o.after(time.Second, status.CodeConsumerSkipped)
		natstest.Check(t, consume.RetryMessage(t.Context(), o.members["web"], group, 2))
		o.after(2 * time.Second)
	})
}

// The count of skipped messages must not dip while partitions move, because alert rules take a rise for new skips.
func TestSkippedCountSurvivesACrash(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{})
		o.consume("a", consume.Config{Attempts: 1}, fail)
		o.consume("b", consume.Config{Attempts: 1}, fail)
		o.publish(40)
		time.Sleep(3 * time.Second)
		o.kill("b")
		cfg := o.connectionOnlyConfig()
		for range 50 {
			time.Sleep(200 * time.Millisecond)
			if got := o.read(cfg).Streams[0]; got.Skipped != 40 {
				t.Fatalf("the group is %s, want 40 skipped", text(t, got))
			}
		}
	})
}

// partitionedStream is the configuration of a group on a stream whose publishers put the partition number into token 3.
var partitionedStream = consume.Config{PartitionToken: 3, Partitions: 4}

func (o *orderStream) publishTo(subjects ...string) {
	o.t.Helper()
	for _, subject := range subjects {
		natstest.Must(o.js.Publish(o.t.Context(), subject, nil))(o.t)
	}
}

func (o *orderStream) dismiss() {
	o.t.Helper()
	natstest.Must(consume.DismissWarnings(o.t.Context(), o.members["web"], consume.Config{Group: "bills"}))(o.t)
}

// Nobody ever handles such messages, so the warning outlasts the member that found them, until an operator dismisses it.
func TestMessagesWithAnInvalidPartition(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{})
		o.publishTo("orders.ada.1", "orders.bob", "orders.eve.4", "orders.ada.1")
		stop := o.consume("a", partitionedStream, succeed)
		got, problems := o.after(12*time.Second, status.CodeConsumerInvalidPartition)
		if got.InvalidPartition != 2 || got.LastInvalidPartition != 3 || !strings.Contains(problems[0].Fix, "consumer dismiss bills") {
			t.Errorf("the group is %s, and the fix %q; want 2 invalid messages", text(t, got), problems[0].Fix)
		}
		exports(t, exposition(t, o.members["web"]), `natsfabric_stream_invalid_partition_messages{fabric="shop/production",group="bills"} 2`)
		stop()
		o.after(time.Second, status.CodeConsumerInvalidPartition)
		o.consume("a", partitionedStream, succeed)
		o.after(time.Second, status.CodeConsumerInvalidPartition)

		o.dismiss()
		o.after(0)
		o.publishTo("orders.bob.x")
		if got, _ := o.after(22*time.Second, status.CodeConsumerInvalidPartition); got.InvalidPartition != 1 || got.LastInvalidPartition != 5 {
			t.Errorf("after a new invalid message, the group is %s", text(t, got))
		}
	})
}

// A group that reads a part of its stream cannot count its losses. It reports possible ones, with or without members.
func TestPossibleLossIsAProblem(t *testing.T) {
	natstest.Medium(t)
	for name, cfg := range map[string]consume.Config{"partitions": partitionedStream, "subjects": {Subjects: []string{"orders.*.1"}}} {
		t.Run(name, func(t *testing.T) {
			natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
				o := newOrderStream(t, s, jetstream.StreamConfig{MaxMsgs: 5})
				loseWhileStopped := func() {
					o.publishTo(slices.Repeat([]string{"orders.ada.1"}, 20)...)
					if got, _ := o.after(time.Second, status.CodeConsumerNoMembers, status.CodeConsumerMessagesLost); got.Lost+got.PossiblyLost != 15 {
						t.Errorf("without members, the group is %s, want 15 lost or possibly lost", text(t, got))
					}
				}
				o.consume("a", cfg, succeed)()
				loseWhileStopped()
				stop := o.consume("a", cfg, succeed)
				if _, problems := o.after(2*time.Second, status.CodeConsumerMessagesLost); !strings.Contains(problems[0].Text, "may have lost up to 15 messages") {
					t.Errorf("the problem is %q, want a possible loss of 15", problems[0].Text)
				}
				exports(t, exposition(t, o.members["web"]), `natsfabric_stream_possibly_lost_messages{fabric="shop/production",group="bills"} 15`)
				stop()
				o.after(time.Second, status.CodeConsumerMessagesLost)

				o.dismiss()
				if got, _ := o.after(0); !got.LastLoss.IsZero() {
					t.Errorf("after the dismissal, the group is %s", text(t, got))
				}
				loseWhileStopped()
				o.consume("a", cfg, succeed)
				o.after(2*time.Second, status.CodeConsumerMessagesLost)
			})
		})
	}
}

// A transform is added under a running group, so that its key is now the partition number.
func TestGroupWithUnsafeSettings(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{})
		o.consume("a", consume.Config{}, succeed)
		natstest.UpdateStream(t, o.js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"},
			SubjectTransform: &jetstream.SubjectTransformConfig{Source: "orders.*", Destination: "orders.{{partition(8,1)}}.{{wildcard(1)}}"}})
		if _, problems := o.after(3*time.Second, status.CodeConsumerUnsafeSettings); !strings.Contains(problems[0].Text, "the key token to 3") {
			t.Errorf("the problem is %q, want the right settings in it", problems[0].Text)
		}
		natstest.UpdateStream(t, o.js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
		o.after(3 * time.Second)
	})
}

// Messages with a wrong partition number are handled, so the warning must not advise publishing them again.
func TestMessagesWithWrongPartitionNumber(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{})
		for _, partitions := range []int{1, 64} {
			natstest.UpdateStream(t, o.js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}, SubjectTransform: &jetstream.SubjectTransformConfig{
				Source: "orders.*", Destination: fmt.Sprintf("orders.{{wildcard(1)}}.{{partition(%d,1)}}", partitions),
			}})
			o.publish(3)
		}
		o.consume("a", consume.Config{PartitionToken: 3}, succeed)
		got, problems := o.after(12*time.Second, status.CodeConsumerInvalidPartition)
		if got.WrongPartition != 3 || !strings.Contains(problems[0].Text, "out of order") || strings.Contains(problems[0].Fix, "publish") {
			t.Errorf("the group is %s, and the problem %s", text(t, got), text(t, problems[0]))
		}
		natstest.Must(consume.DismissWarnings(t.Context(), o.members["a"], consume.Config{Group: "bills"}))(t)
		o.after(time.Second)
	})
}

// An interrupted reset is a problem until it is repeated or dismissed. A complete one also ends the stuck keys of the last report.
func TestResetIsShown(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{})
		o.publish(3)
		o.consume("a", consume.Config{}, fail)()
		cfg := consume.Config{Group: "bills", Start: consume.Start{New: true}}
		interrupt := func() {
			defer s.Intercept("$KV.fab_shop_production.d.bills.cursor-40", func([]byte) []byte { return nil })()
			if _, err := consume.ResetGroup(natstest.Within(t, 2*time.Second), o.members["a"], cfg); err == nil {
				t.Fatal("the reset was not interrupted")
			}
		}
		interrupt()
		time.Sleep(time.Second)
		problems := o.read(o.connectionOnlyConfig()).Problems
		if !slices.ContainsFunc(problems, func(p status.Problem) bool {
			return p.Code == status.CodeConsumerResetIncomplete && strings.Contains(p.Fix, "consumer reset bills --from 4")
		}) {
			t.Errorf("the problems are %s, want the incomplete reset", text(t, problems))
		}
		natstest.Must(consume.ResetGroup(t.Context(), o.members["a"], cfg))(t)
		if got, _ := o.after(time.Second); got.LastReset.Sequence != 4 || got.LastReset.By != "a" || got.StuckKeys != 0 || got.Behind != 0 {
			t.Errorf("after the reset, the group is %s", text(t, got))
		}
		interrupt()
		o.after(time.Second, status.CodeConsumerResetIncomplete)
		natstest.Must(consume.DismissWarnings(t.Context(), o.members["a"], cfg))(t)
		o.after(time.Second)
	})
}

// The server does not reply to a user who may not read the state of a stream.
func TestIdleGroupsLeaveTimeForVitals(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const groups = 40 // more than one round of concurrent requests
		o := newOrderStream(t, s, jetstream.StreamConfig{})
		node := o.join("a")
		for i := range groups {
			cfg := consume.Config{Stream: "ORDERS", Group: fmt.Sprint("g", i), KeyToken: 2, PartitionToken: 3, Partitions: 1}
			natstest.Must(consume.Join(t.Context(), node, cfg))(t)
		}
		o.leave("a")
		o.publishTo("orders.key.0")

		cfg := o.connectionOnlyConfig()
		cfg.Ask = time.Second
		for _, denied := range []bool{false, true} {
			if denied {
				s.Intercept("$JS.API.STREAM.INFO.ORDERS", func([]byte) []byte { return nil })
			}
			f := natstest.Must(status.Read(natstest.Within(t, 1500*time.Millisecond), cfg))(t)
			if len(f.Unread) > 0 || f.Member("web").Vitals == nil {
				t.Errorf("denied %t: %v is unread, want a snapshot with vitals", denied, f.Unread)
			}
			if len(f.Streams) != groups {
				t.Fatalf("denied %t: got %d consumer groups, want %d", denied, len(f.Streams), groups)
			}
			for _, got := range f.Streams {
				if got.BehindUnknown != denied || !denied && got.Behind != 1 {
					t.Fatalf("denied %t: got %s, want a backlog of 1, or an unknown one if denied", denied, text(t, got))
				}
			}
		}
	})
}
