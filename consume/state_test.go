package consume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Some handlers are slow, and some fail or postpone after they have changed the state.
func TestStateIsExactThroughFaults(t *testing.T) {
	natstest.Medium(t)
	const keys = 10
	onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
		handler := func(_ context.Context, m *Message, state *total) error {
			state.Orders++
			switch {
			case m.Sequence%7 == 0:
				time.Sleep(time.Second)
			case m.Sequence%5 == 0 && m.Attempt == 1:
				return errors.New("try again")
			case m.Sequence%11 == 0 && time.Since(m.Time) < time.Second:
				return Postpone(time.Second)
			}
			return nil
		}
		a, b := d.startWithState("a", Config{}, handler), d.startWithState("b", Config{}, handler)

		faults := []func(){
			func() { a.stop(); a = d.startWithState("deployed", Config{}, handler) },
			func() { a.link.Sever(); a = d.startWithState("restarted", Config{}, handler) },
			func() { b.link.CutReplies(); time.Sleep(time.Second); b.link.Kill(); b.link.Heal() },
			func() { b.link.Cut(); time.Sleep(2 * deploymentLease); b.link.Heal() }, // its batch arrives late
			d.crashServer,
		}
		for _, fault := range faults {
			d.publish(2*keys, keys)
			time.Sleep(20 * time.Millisecond)
			fault()
			time.Sleep(3 * deploymentLease)
		}

		a.awaitTotals(t, keys, 2*len(faults))
	})
}

func TestFailedAttemptChangesNoState(t *testing.T) {
	withStates(t, func(t *testing.T, d *deployment) {
		var fixed atomic.Bool
		a := d.startWithState("a", Config{}, func(_ context.Context, m *Message, seen *string) error {
			*seen += string(m.Data)
			switch {
			case string(m.Data) == "b" && m.Attempt == 1:
				return errors.New("try again")
			case string(m.Data) == "c" && time.Since(m.Time) < time.Second:
				return Postpone(time.Second)
			case string(m.Data) == "d" && !fixed.Load():
				return ErrPermanent
			}
			return nil
		})
		for _, data := range []string{"a", "b", "c", "d", "e"} {
			d.order("ada", data)
		}
		a.awaitState(t, "ada", "abce")

		// The skipped message counts once, out of order.
		fixed.Store(true)
		natstest.Check(t, RetryMessage(t.Context(), a.process.node, Config{Group: "g"}, 4))
		a.awaitState(t, "ada", "abced")
		_ = RetryMessage(t.Context(), a.process.node, Config{Group: "g"}, 4)
		d.order("ada", "f")
		a.awaitState(t, "ada", "abcedf")
	})
}

func TestStragglerKeepsItsStateChange(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		var calls atomic.Int64
		slow := func(ctx context.Context, m *Message, state *total) error {
			calls.Add(1)
			time.Sleep(3 * time.Second)
			return countOrder(ctx, m, state)
		}
		d.publish(30, 10)
		d.startWithState("a", Config{}, slow)
		time.Sleep(4 * time.Second)

		d.startWithState("b", Config{}, slow).awaitTotals(t, 10, 3)
		if got := calls.Load(); got != 30 {
			t.Errorf("the handlers were called %d times, want 30", got)
		}
	})
}

func TestStragglerWithAnotherStateIsNotAdopted(t *testing.T) {
	withStates(t, func(t *testing.T, d *deployment) {
		slow := func(ctx context.Context, m *Message, state *total) error {
			time.Sleep(5 * time.Second)
			return countOrder(ctx, m, state)
		}
		d.order("ada", "")
		a := d.startWithState("a", Config{}, slow)
		time.Sleep(time.Second)

		// The running handler has a state that is no longer the stored one, as after a stale read.
		natstest.Must(d.js.Publish(t.Context(), consumerecord.StateSubject(ownStates.Progress, "ada"), []byte(`{"Orders":100}`)))(t)
		b := d.startWithState("b", Config{}, slow)
		time.Sleep(time.Second)
		a.stop()

		b.awaitState(t, "ada", total{101})
	})
}

func TestKeyCostsOneRead(t *testing.T) {
	natstest.Medium(t)
	const keys = 20
	for name, tt := range map[string]struct {
		hasOutput   bool
		wantMsgGets int64
	}{
		"in the group's own stream": {wantMsgGets: 0},
		"in an output":              {hasOutput: true, wantMsgGets: keys},
	} {
		t.Run(name, func(t *testing.T) {
			withStates(t, func(t *testing.T, d *deployment) {
				cfg, output := Config{}, ownStates
				if tt.hasOutput {
					output = d.stateOutput()
					cfg.Output = output
				}
				first := d.startWithState("a", cfg, countOrder)
				d.publish(keys, keys)
				first.awaitTotals(t, keys, 1)
				first.stop()

				var reads, msgGets atomic.Int64
				natstest.Subscribe(t, d.js.Conn(), "$JS.API.>", func(m *nats.Msg) {
					if strings.Contains(m.Subject, ".GET.") {
						n := int64(strings.Count(string(m.Data), output.Progress+".state."))
						reads.Add(n)
						if strings.Contains(m.Subject, "MSG.GET") {
							msgGets.Add(n)
						}
					}
				})
				second := d.startWithState("b", cfg, countOrder)
				for range 3 {
					d.publish(keys, keys)
					time.Sleep(time.Second)
				}
				second.awaitTotals(t, keys, 4)

				if reads.Load() != keys || msgGets.Load() != tt.wantMsgGets {
					t.Errorf("got %d reads, %d of them single ones, want %d and %d", reads.Load(), msgGets.Load(), keys, tt.wantMsgGets)
				}
				if got := d.storedStates(output); got != keys {
					t.Errorf("the stream has %d states, want %d", got, keys)
				}
			})
		})
	}
}

// The states are larger than the cache, and than a reply to one direct get.
func TestFullStateCacheLosesNoChange(t *testing.T) {
	natstest.Medium(t)
	const keys, buffer = 40, 100 << 10
	type large struct {
		Orders int
		Text   string
	}
	withStates(t, func(t *testing.T, d *deployment) {
		d.publish(3*keys, keys)
		var calls atomic.Int64
		a := d.startWithState("a", Config{Buffer: buffer}, func(_ context.Context, _ *Message, state *large) error {
			calls.Add(1)
			*state = large{Orders: state.Orders + 1, Text: strings.Repeat("x", 40<<10)}
			return nil
		})
		a.link.Delay(5 * time.Millisecond)
		a.awaitTotals(t, keys, 3)
		d.publish(keys, keys)
		a.awaitTotals(t, keys, 4)

		if got := calls.Load(); got != 4*keys {
			t.Errorf("the handler was called %d times, want %d", got, 4*keys)
		}
		a.mu.Lock()
		defer a.mu.Unlock()
		cached := 0
		for _, p := range a.sched.partitions {
			for _, s := range p.states {
				cached += len(s.data)
			}
		}
		if cached == 0 || cached > buffer {
			t.Errorf("the member caches %d bytes of states, want some, and at most %d", cached, buffer)
		}
	})
}

func TestDeletedStateLeavesNothing(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		a := d.startWithState("a", Config{}, countOrder)
		for i, data := range []string{"", "", "close"} {
			d.order("ada", data)
			a.awaitState(t, "ada", total{(i + 1) % 3})
		}
		if count, err := CountStates(t.Context(), a.process.node, Config{Group: "g"}); err != nil || count != (StateCount{}) {
			t.Errorf("CountStates = %+v, %v, want none", count, err)
		}
		a.stop()
		natstest.Check(t, a.process.node.Leave(t.Context()))

		time.Sleep(61 * time.Minute)
		d.crashServer()
		if got := d.storedStates(ownStates); got != 0 {
			t.Errorf("the stream has %d states after the marker has expired, want none", got)
		}
		d.order("ada", "")
		d.startWithState("b", Config{}, countOrder).awaitState(t, "ada", total{1})
	})
}

func TestExpiredMarkerRedeliversNothing(t *testing.T) {
	withStates(t, func(t *testing.T, d *deployment) {
		var calls atomic.Int64
		a := d.startWithState("a", Config{}, func(ctx context.Context, m *Message, state *total) error {
			calls.Add(1)
			return countOrder(ctx, m, state)
		})
		d.order("ada", "")
		a.awaitState(t, "ada", total{1})
		d.order("ada", "close")
		a.awaitState(t, "ada", total{})

		// The marker disappears while the member still expects it.
		natstest.Check(t, natstest.Stream(t, d.js, ownStates.Stream).Purge(t.Context(), jetstream.WithPurgeSubject(consumerecord.AllStates(ownStates.Progress))))
		d.order("ada", "")

		a.awaitState(t, "ada", total{1})
		if got := calls.Load(); got != 3 {
			t.Errorf("the handler was called %d times, want 3", got)
		}
	})
}

func TestForeignChangeOfAStateIsNotOverwritten(t *testing.T) {
	withStates(t, func(t *testing.T, d *deployment) {
		store := func(data string) {
			natstest.Must(d.js.Publish(t.Context(), consumerecord.StateSubject(ownStates.Progress, "ada"), []byte(data)))(t)
		}
		a := d.startWithState("a", Config{}, countOrder)
		d.order("ada", "")
		a.awaitState(t, "ada", total{1})

		// A state that does not fit the type makes the key wait, until somebody repairs it.
		store(`{"Orders":"many"}`)
		d.order("ada", "")
		time.Sleep(3 * time.Second)
		lag := natstest.Must(ReadLag(t.Context(), a.process.node, Config{Group: "g"}))(t)
		if len(lag.Stuck) != 1 || !strings.Contains(lag.Stuck[0].Failure, "does not fit") {
			t.Errorf("the stuck keys are %+v, want ada with its state", lag.Stuck)
		}

		store(`{"Orders":100}`)
		a.awaitState(t, "ada", total{101})
	})
}

func TestStatesContinueWithANewInputStream(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		a := d.startWithState("a", Config{}, countOrder)
		d.publish(6, 2)
		a.awaitTotals(t, 2, 3)

		natstest.DeleteStream(t, d.js, "ORDERS")
		d.create()
		d.publish(2, 2)

		a.awaitTotals(t, 2, 4)
	})
}

func TestReplayCountsNoMessageTwice(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		admin, group := d.process("admin").node, Config{Group: "g"}
		a := d.startWithState("a", Config{}, countOrder)
		d.publish(6, 2)
		a.awaitTotals(t, 2, 3)
		a.stop()

		_, err := ResetGroup(t.Context(), admin, group)
		if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "nats stream purge") {
			t.Errorf("ResetGroup = %v, want it refused with the purge", err)
		}

		// A new group with the same name starts at the first message, with other subjects.
		natstest.Check(t, DeleteGroup(t.Context(), admin, group))
		d.publish(2, 2)
		cfg := Config{Subjects: []string{"orders.*.new"}}
		b := d.startWithState("b", cfg, countOrder)
		b.awaitTotals(t, 2, 4)
		b.stop()

		// After the purge, a replay computes the states again.
		natstest.Check(t, natstest.Stream(t, d.js, ownStates.Stream).Purge(t.Context(), jetstream.WithPurgeSubject(consumerecord.AllStates(ownStates.Progress))))
		natstest.Must(ResetGroup(t.Context(), admin, group))(t)
		d.startWithState("c", cfg, func(_ context.Context, _ *Message, state *total) error {
			state.Orders += 10
			return nil
		}).awaitTotals(t, 2, 40)
	})
}

func TestStatesContinueWithANewPartitioning(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		a := d.startWithState("a", Config{}, countOrder)
		d.publish(6, 3)
		a.awaitTotals(t, 3, 2)
		a.stop()

		natstest.Check(t, DeleteGroup(t.Context(), a.process.node, Config{Group: "g"}))
		b := d.joinPartitioned("b", Config{State: true, Start: Start{New: true}}).run(t, countOrder)
		d.publish(3, 3)

		b.awaitTotals(t, 3, 3)
	})
}

// The manual stops the publishers before a subject is added. If they run, the former group can
// change a key after a message of the added subject, and the new group passes over that message.
func TestStatesContinueWithAnAddedSubject(t *testing.T) {
	natstest.Medium(t)
	for _, tt := range []struct {
		name    string
		stopped bool
		want    total
	}{
		{"publishers stopped", true, total{3}},
		{"publishers running", false, total{2}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withStates(t, func(t *testing.T, d *deployment) {
				publish := func() {
					natstest.Must(d.js.Publish(t.Context(), "orders.ada.refund", nil))(t)
					d.order("ada", "")
				}
				a := d.startWithState("a", Config{Subjects: []string{"orders.*.new"}}, countOrder)
				d.order("ada", "")
				a.awaitState(t, "ada", total{1})
				noted := time.Now()
				time.Sleep(time.Second)
				if !tt.stopped {
					publish()
					a.awaitState(t, "ada", total{2})
				}
				a.stop()

				natstest.Check(t, DeleteGroup(t.Context(), a.process.node, Config{Group: "g"}))
				b := d.startWithState("b", Config{Subjects: []string{"orders.*.new", "orders.*.refund"}, Start: Start{At: noted}}, countOrder)
				if tt.stopped {
					publish()
				}
				time.Sleep(10 * time.Second)

				b.awaitState(t, "ada", tt.want)
			})
		})
	}
}

// joinPartitioned partitions the stream ORDERS, and joins the group g.
func (d *deployment) joinPartitioned(pid string, cfg Config) *stateMember {
	d.t.Helper()
	natstest.UpdateStream(d.t, d.js, jetstream.StreamConfig{
		Name: "ORDERS", Subjects: []string{"orders.*.>"},
		SubjectTransform: &jetstream.SubjectTransformConfig{Source: "orders.*.>", Destination: "orders.{{partition(8,1)}}.{{wildcard(1)}}.>"},
	})
	cfg.Stream, cfg.Group, cfg.PartitionToken, cfg.KeyToken = "ORDERS", "g", 2, 3
	p := d.process(pid)
	return &stateMember{process: p, Consumer: natstest.Must(Join(d.t.Context(), p.node, cfg))(d.t)}
}

// Join refuses an age limit, but somebody can add one while members run.
func TestStatesOutlastAnAddedAgeLimit(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		cfg := Config{Output: d.stateOutput()}
		bill := func(ctx context.Context, m *Message, state *total) error {
			m.Publish("bills.of."+m.Key, fmt.Append(nil, state.Orders))
			return countOrder(ctx, m, state)
		}
		a := d.startWithState("a", cfg, bill)
		d.order("ada", "")
		a.awaitState(t, "ada", total{1})

		unlimited := natstest.Stream(t, d.js, cfg.Output.Stream).CachedInfo().Config
		limited := unlimited
		limited.MaxAge, limited.Duplicates = 5*time.Second, time.Second
		natstest.UpdateStream(t, d.js, limited)
		time.Sleep(10 * time.Second)
		if got := d.stored("bills.of.*"); slices.Contains(got, "0") {
			t.Fatalf("the outputs are %q, want the first one expired", got)
		}
		a.stop()

		natstest.UpdateStream(t, d.js, unlimited)
		d.order("ada", "")
		d.startWithState("b", cfg, bill).awaitState(t, "ada", total{2})
	})
}

// At its storage limit, a single server keeps the start of a batch: states without their cursor.
func TestCutBatchCountsNoMessageTwice(t *testing.T) {
	natstest.Medium(t)
	const keys = 60
	type large struct {
		Orders int
		Text   string
	}
	withStates(t, func(t *testing.T, d *deployment) {
		limitStore := func(bytes int64) {
			d.s.Tune(func(o *server.Options) { o.JetStreamMaxStore = bytes })
			d.s.Restart()
			time.Sleep(2 * time.Second)
		}
		limitStore(2 << 20)
		d.publish(2*keys, keys)
		a := d.startWithState("a", Config{}, func(_ context.Context, _ *Message, state *large) error {
			*state = large{Orders: state.Orders + 1, Text: strings.Repeat("x", 50_000)}
			return nil
		})
		time.Sleep(20 * time.Second)
		if got := d.storedStates(ownStates); got == 0 || got == keys {
			t.Fatalf("the full server has %d of %d states, want some", got, keys)
		}

		limitStore(100 << 20)
		a.awaitTotals(t, keys, 2)
	})
}

func TestAnyKeyHasAState(t *testing.T) {
	withStates(t, func(t *testing.T, d *deployment) {
		keys := []string{"a%2Eb", "a/b@c:d", "a*", "ü", "\xff", strings.Repeat("é", 1500), strings.Repeat("é", 1500) + "x"}
		for i, key := range keys {
			d.order(key, fmt.Sprint(i))
		}
		a := d.startWithState("a", Config{}, func(_ context.Context, m *Message, state *string) error {
			*state += string(m.Data)
			return nil
		})
		a.awaitState(t, keys[len(keys)-1], fmt.Sprint(len(keys)-1))

		states := natstest.Must(ListStates[string](t.Context(), a.process.node, Config{Group: "g"}))(t)
		for i, key := range keys {
			if got, want := states[key], fmt.Sprint(i); got != want {
				t.Errorf("the state of %.20q is %q, want %q", key, got, want)
			}
		}
	})
}

func TestUnstorableStateFailsItsAttempt(t *testing.T) {
	withStates(t, func(t *testing.T, d *deployment) {
		values := map[string]any{"large": strings.Repeat("x", MaxStateBytes), "rounded": int64(1<<62 + 1)}
		a := d.startWithState("a", Config{Backoff: time.Hour}, func(_ context.Context, m *Message, state *any) error {
			*state = values[m.Key]
			return nil
		})
		d.order("large", "")
		d.order("rounded", "")
		time.Sleep(2 * time.Second)

		stuck := natstest.Must(ReadLag(t.Context(), a.process.node, Config{Group: "g"}))(t).Stuck
		if len(stuck) != 2 || !strings.Contains(stuck[0].Failure, "at most 262144") || !strings.Contains(stuck[1].Failure, "JSON changes") {
			t.Errorf("the stuck keys are %+v, want both with their reasons", stuck)
		}
		if got := d.storedStates(ownStates); got != 0 {
			t.Errorf("the stream has %d states, want none", got)
		}
	})
}
