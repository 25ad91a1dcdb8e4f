package consume

import (
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// forget clears what the fixture has recorded as handled.
func (b *fixture) forget() {
	b.mu.Lock()
	defer b.mu.Unlock()
	clear(b.handled)
}

// awaitExactly waits until n messages are handled, and checks that no more follow.
func (b *fixture) awaitExactly(n int) {
	b.t.Helper()
	b.await(n)
	time.Sleep(3 * time.Second)
	if got := b.count(); got != n {
		b.t.Errorf("%d messages were handled, want %d", got, n)
	}
	b.noRepeats()
}

func (b *fixture) reset(node *fabric.Node, start Start) (Reset, error) {
	return ResetGroup(natstest.Within(b.t, 2*time.Minute), node, Config{Group: "g", Start: start})
}

// A reset handles exactly the messages from its position on, as its plan has said, and stores their outputs again. The group
// can be deleted afterwards without a trace.
func TestResetMovesGroup(t *testing.T) {
	natstest.Long(t)
	for _, form := range []string{"without output", "atomic", "partitioned"} {
		natstest.RunBubble(t, form, func(t *testing.T, s *natstest.Server) {
			b := newFixture(t, s)
			cfg, bill := b.billing(strings.Replace(form, "partitioned", "atomic", 1))
			if form == "partitioned" {
				b.partition(5)
				cfg.PartitionToken, cfg.Subjects = 3, []string{"orders.*.*.new"}
			}
			b.publish(10, 4)
			time.Sleep(time.Second)
			middle := time.Now()
			b.publish(10, 4)
			a, operator := b.join("a", cfg, bill), b.node("operator")
			b.awaitExactly(20)
			if _, err := b.reset(operator, Start{}); !errors.Is(err, ErrInUse) {
				t.Fatalf("ResetGroup with a member = %v, want ErrInUse", err)
			}
			a.stop()
			handled := 20
			for _, tt := range []struct {
				arrive               int // messages before the reset
				start                Start
				seq                  uint64
				repeated, passedOver uint64
			}{
				{0, Start{At: middle}, 11, 10, 0},
				{5, Start{Sequence: 23}, 23, 0, 2},
				{5, Start{New: true}, 31, 0, 5},
				{2, Start{}, 1, 30, 0},
			} {
				b.publish(tt.arrive, 4)
				want := Reset{Group: "g", Stream: "ORDERS", Sequence: tt.seq, Repeated: tt.repeated, PassedOver: tt.passedOver, OutputStream: cfg.Output.Stream}
				if got, err := PlanReset(t.Context(), operator, Config{Group: "g", Start: tt.start}); got != want || err != nil {
					t.Errorf("PlanReset(%+v) = %+v, %v, want %+v", tt.start, got, err, want)
				}
				if got, err := b.reset(operator, tt.start); got != want || err != nil {
					t.Fatalf("ResetGroup(%+v) = %+v, %v, want %+v", tt.start, got, err, want)
				}
				b.forget()
				a = b.join("a", cfg, bill)
				b.awaitExactly(b.sent - int(tt.seq) + 1)
				handled += b.count()
				if got := a.Stats(); got.Lost+got.PossiblyLost+got.InvalidPartition > 0 {
					t.Errorf("after ResetGroup(%+v), Stats = %+v, want no loss", tt.start, got)
				}
				a.stop()
			}
			natstest.Check(t, DeleteGroup(natstest.Within(t, time.Minute), operator, Config{Group: "g"}))
			if left := natstest.Must(bucketOf(operator).List(t.Context(), consumerecord.AllValues("g")))(t); len(left) > 0 {
				t.Errorf("%d records remain after DeleteGroup, such as %s", len(left), left[0].Key)
			}
			if cfg.Output.Stream != "" {
				if got := natstest.Stream(t, b.js, "BILLS").CachedInfo().State.Msgs; got != uint64(handled) {
					t.Errorf("%d outputs, want %d", got, handled)
				}
			}
		})
	}
}

// A reset forgets stuck keys, outstanding requests and the skips after its position. It keeps the skips before it.
func TestResetClearsStuckKeys(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		var down atomic.Bool
		cfg, ctx, group := Config{Backoff: time.Hour}, natstest.Within(t, 5*time.Minute), Config{Group: "g"}
		a, operator := b.join("a", cfg, failKeysWhile(b.record, &down, "ada")), b.node("operator")
		b.send("ada", "ada", "ada", "bob")
		natstest.Check(t, SkipMessage(ctx, operator, group, 1))
		natstest.Check(t, SkipMessage(ctx, operator, group, 2))
		time.Sleep(2 * time.Second)
		a.stop()
		if err := SkipMessage(natstest.Within(t, time.Second), operator, group, 3); !errors.Is(err, ErrPending) {
			t.Fatalf("SkipMessage without a member = %v, want ErrPending", err)
		}
		if got, err := b.reset(operator, Start{Sequence: 2}); got.Repeated != 2 || got.PassedOver != 0 || err != nil {
			t.Errorf("ResetGroup = %+v, %v, want 2 repeated messages", got, err)
		}
		if got := natstest.Must(ListSkipped(ctx, operator, group))(t); !slices.Equal(got, []uint64{1}) {
			t.Errorf("ListSkipped = %v, want [1]", got)
		}
		b.forget()
		b.join("b", cfg, nil)
		b.awaitExactly(3)
	})
}

// The last member is cut off with progress that it has not stored. When it comes back, it cannot undo the reset.
func TestResetFencesCrashedMember(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		cfg, bill := b.billing("atomic")
		a, operator := b.join("a", cfg, bill), b.node("operator")
		b.publish(10, 10)
		b.awaitAll(cfg)
		time.Sleep(2 * time.Second)
		b.publish(10, 10)
		b.await(20)
		a.link.Cut()
		time.Sleep(a.node.Lease() + time.Second)
		natstest.Must(b.reset(operator, Start{}))(t)
		b.forget()
		a.link.Heal()
		b.awaitExactly(20)
	})
}

// A reset outlasts an outage of NATS. If its host crashes instead, the next reset completes it.
func TestInterruptedReset(t *testing.T) {
	natstest.Long(t)
	for _, fault := range []string{"outage", "crash"} {
		natstest.RunBubble(t, fault, func(t *testing.T, s *natstest.Server) {
			b := newFixture(t, s)
			cfg, bill := b.billing("atomic")
			a := b.join("a", cfg, bill)
			b.publish(200, 200)
			b.awaitAll(cfg)
			a.stop()
			link := s.Link()
			operator := b.nodeOn(link, "operator")
			resume := s.Intercept("$KV.fab_c_production.d.g.cursor-40", func([]byte) []byte { return nil })
			done := natstest.Go(func() error {
				_, err := b.reset(operator, Start{})
				return err
			})
			time.Sleep(time.Second)
			if g, _, err := consumerecord.ReadGroup(t.Context(), bucketOf(operator), "g"); !g.Reset.Incomplete || g.Cursors[0].Seq != 0 || g.Cursors[40].Seq == 0 {
				t.Fatalf("the reset is %+v (%v), want it half done", g.Reset, err)
			}
			link.Cut()
			resume()
			if fault == "crash" {
				if err := <-done; err == nil {
					t.Fatal("ResetGroup has succeeded without a connection")
				}
				defer link.Heal()
				natstest.Must(b.reset(b.node("second"), Start{}))(t)
			} else {
				time.Sleep(2 * operator.Lease())
				link.Heal()
				natstest.Check(t, <-done)
			}
			b.forget()
			b.join("b", cfg, bill)
			b.awaitExactly(200)
		})
	}
}

// A member that joins while the cursors are written handles nothing until all of them have moved.
func TestMemberWaitsForRunningReset(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.join("a", Config{}, nil).stop()
		b.publish(200, 200)
		operator := b.node("operator")
		resume := b.s.Intercept("$KV.fab_c_production.d.g.cursor-40", func([]byte) []byte { return nil })
		done := natstest.Go(func() error {
			_, err := b.reset(operator, Start{New: true})
			return err
		})
		time.Sleep(time.Second)
		time.AfterFunc(time.Second, resume)
		b.join("b", Config{}, nil)
		natstest.Check(t, <-done)
		b.send("ada")
		b.awaitExactly(1)
	})
}

func TestResetRefusesBadInput(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(3, 3)
		b.join("a", Config{}, nil).stop()
		operator := b.node("operator")
		foreign := b.bills(nil)
		b.publishTo("bills.progress.0")
		for _, tt := range []struct {
			cfg  Config
			want error
		}{
			{Config{Group: "other"}, ErrNoGroup},
			{Config{Group: "g", Stream: "OTHER"}, ErrMismatch},
			{Config{Group: "g", Output: foreign}, ErrMismatch},
			{Config{Group: "g", Output: Output{Stream: "BILLS"}}, ErrConfig},
			{Config{Group: "g", Start: Start{Sequence: 5}}, ErrConfig},
			{Config{Group: "g", Start: Start{Sequence: 1, New: true}}, ErrConfig},
			{Config{Group: "g", Start: Start{At: time.Now().Add(time.Hour)}}, ErrConfig},
		} {
			if _, err := ResetGroup(t.Context(), operator, tt.cfg); !errors.Is(err, tt.want) {
				t.Errorf("ResetGroup(%+v) = %v, want %v", tt.cfg, err, tt.want)
			}
		}
	})
}

// Only a member that joins an existing group with a Start logs that it is ignored, and does so once.
func TestIgnoredStartIsLogged(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(5, 5)
		for i, tt := range []struct {
			start Start
			want  int32
		}{{Start{Sequence: 4}, 0}, {Start{}, 0}, {Start{Sequence: 1}, 1}} {
			logger, logged := countLogged("consumer reset g")
			a := b.join("a", Config{Start: tt.start, Logger: logger}, nil)
			b.awaitExactly(2)
			a.stop()
			if got := logged.Load(); got != tt.want {
				t.Errorf("member %d with %+v has logged %d lines, want %d", i, tt.start, got, tt.want)
			}
		}
	})
}
