package consume

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// A rateLimiter is a handler that postpones the keys that begin with "k", and passes on the others.
type rateLimiter struct {
	next  Handler
	delay time.Duration
	takes time.Duration // how long a call for such a key takes
	limit int           // how many such calls are postponed; 0 is all

	mu    sync.Mutex  // guards calls
	calls []time.Time // when each call for such a key returned
}

func (r *rateLimiter) handle(ctx context.Context, m *Message) error {
	if !strings.HasPrefix(m.Key, "k") {
		return r.next(ctx, m)
	}
	time.Sleep(r.takes)

	r.mu.Lock()
	r.calls = append(r.calls, time.Now())
	admitted := r.limit > 0 && len(r.calls) > r.limit
	r.mu.Unlock()
	if admitted {
		return r.next(ctx, m)
	}
	return fmt.Errorf("429: %w", Postpone(r.delay))
}

func (r *rateLimiter) callTimes() []time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.calls)
}

func readStatus(t *testing.T, node *fabric.Node) *status.Fabric {
	t.Helper()
	return natstest.Must(status.Read(t.Context(), status.Config{Node: node}))(t)
}

// checkGroupProblem checks that the group's only problem contains want, or that it has none.
func checkGroupProblem(t *testing.T, node *fabric.Node, want string) {
	t.Helper()
	var got []string
	for _, p := range readStatus(t, node).Problems {
		if p.Group == "g" {
			got = append(got, string(p.Code)+": "+p.Text)
		}
	}
	if want == "" && len(got) > 0 || want != "" && (len(got) != 1 || !strings.Contains(got[0], want)) {
		t.Errorf("the group has the problems %q, want %q", got, want)
	}
}

// limitAge gives the stream ORDERS an age limit.
func (b *fixture) limitAge(maxAge time.Duration) {
	cfg := natstest.Stream(b.t, b.js, "ORDERS").CachedInfo().Config
	cfg.MaxAge, cfg.Duplicates = maxAge, 0
	natstest.Must(b.js.UpdateStream(b.t.Context(), cfg))(b.t)
}

func TestPostponeLimitsItsDelay(t *testing.T) {
	for delay, want := range map[time.Duration]time.Duration{
		math.MinInt64: 100 * time.Millisecond,
		0:             100 * time.Millisecond,
		time.Hour:     time.Hour,
		math.MaxInt64: 365 * 24 * time.Hour,
	} {
		if got := Postpone(delay); got != postponeError(want) {
			t.Errorf("Postpone(%v) = %v, want a delay of %v", delay, got, want)
		}
	}
}

// One worker and one attempt are enough, and MaxBackoff does not apply.
func TestPostponeIsNoFailure(t *testing.T) {
	natstest.Medium(t)
	onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
		var warnings atomic.Int64
		cfg := Config{Output: d.output(), Attempts: 1, Workers: 1, MaxBackoff: time.Second}
		cfg.Logger = natstest.OnLog(func(r slog.Record) {
			if r.Level >= slog.LevelWarn {
				warnings.Add(1)
			}
		})
		r := &rateLimiter{next: d.record, delay: 4 * time.Second, limit: 3}
		a := d.start("a", cfg, func(ctx context.Context, m *Message) error {
			if m.Attempt != 1 {
				t.Errorf("message %d has attempt %d, want 1", m.Sequence, m.Attempt)
			}
			m.Publish("bills.of."+m.Key, m.Data)
			return r.handle(ctx, m)
		})

		d.send("k", "k", "healthy")
		time.Sleep(7 * time.Second)
		if got, want := d.stored("bills.of.*"), []string{"2"}; !slices.Equal(got, want) {
			t.Errorf("during the delay, the outputs are %q, want %q", got, want)
		}
		calls := r.callTimes()
		lag := natstest.Must(ReadLag(t.Context(), a.node, Config{Group: "g"}))(t)
		if len(lag.Stuck) > 0 || len(lag.Postponed) != 1 {
			t.Fatalf("ReadLag = %+v, want one postponed key and no stuck one", lag)
		}
		near := func(a, b time.Time) bool { return a.Sub(b).Abs() < 50*time.Millisecond }
		if k := lag.Postponed[0]; k.Key != "k" || k.Sequence != 1 || k.Waiting != 2 || !near(k.Since, calls[0]) || !near(k.Until, calls[1].Add(r.delay)) {
			t.Errorf("ReadLag lists %+v after calls at %v", k, calls)
		}
		if s := readStatus(t, a.node).Streams[0]; s.PostponedKeys != 1 || !slices.Equal(s.Postponed, []status.Postponed{status.Postponed(lag.Postponed[0])}) {
			t.Errorf("status has %d postponed keys, %+v, want %+v", s.PostponedKeys, s.Postponed, lag.Postponed)
		}

		time.Sleep(8 * time.Second)
		if got, want := d.stored("bills.of.*"), []string{"2", "0", "1"}; !slices.Equal(got, want) {
			t.Errorf("the outputs are %q, want %q", got, want)
		}
		if got := warnings.Load(); got > 0 {
			t.Errorf("the member has logged %d warnings, want none", got)
		}
	})
}

func TestPostponedDeadlineSurvives(t *testing.T) {
	natstest.Long(t)
	const delay = 20 * time.Second
	for _, tt := range []struct {
		name    string
		output  bool
		takes   time.Duration
		disturb func(*process)
	}{
		{name: "a restart with downtime", disturb: func(p *process) { p.stop(); time.Sleep(5 * time.Second) }},
		{name: "a restart with an output", output: true, disturb: (*process).stop},
		{name: "a crash", disturb: func(p *process) { p.link.Cut() }},
		{name: "a crash with an output", output: true, disturb: func(p *process) { p.link.Cut() }},
		{name: "a move while the handler runs", takes: 8 * time.Second, disturb: func(p *process) { time.AfterFunc(time.Second, p.cancel) }},
		{name: "a stop while the handler runs", takes: 8 * time.Second, disturb: (*process).stop},
	} {
		t.Run(tt.name, func(t *testing.T) {
			onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
				var cfg Config
				if tt.output {
					cfg.Output = d.output()
				}
				r := &rateLimiter{next: d.record, delay: delay, takes: tt.takes, limit: 1}
				d.send("k")
				a := d.start("a", cfg, r.handle)
				defer a.link.Heal()
				time.Sleep(5 * time.Second)

				tt.disturb(a)
				d.start("b", cfg, r.handle)
				time.Sleep(delay + 2*tt.takes)

				calls := r.callTimes()
				if len(calls) != 2 {
					t.Fatalf("the calls ended at %v, want 2", calls)
				}
				// The next owner must read the message first, which can take a cluster several tries.
				if got := calls[1].Sub(calls[0]) - tt.takes; got < delay-100*time.Millisecond || got > delay+3*time.Second {
					t.Errorf("the delay lasted %v, want %v", got, delay)
				}
			})
		})
	}
}

func TestRequestsEndAPostponement(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		r := &rateLimiter{next: b.record, delay: time.Hour, limit: 2}
		a := b.join("a", Config{}, r.handle)
		b.send("k", "k")
		time.Sleep(2 * time.Second)

		natstest.Check(t, RetryMessage(natstest.Within(t, 5*time.Second), a.node, Config{Group: "g"}, 1))
		if got := len(r.callTimes()); got != 2 {
			t.Errorf("%d calls after RetryMessage, want 2", got)
		}

		natstest.Check(t, SkipMessage(natstest.Within(t, 5*time.Second), a.node, Config{Group: "g"}, 1))
		b.await(1)
		if got := a.Stats(); got.Skipped != 1 || got.Failures != 0 {
			t.Errorf("Stats = %+v, want one skip and no failure", got)
		}
	})
}

// The delay of a skipped message that was brought back survives a move, and a new request ends it.
func TestRedeliveryCanBePostponed(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		a := b.join("a", Config{}, func(context.Context, *Message) error { return ErrPermanent })
		b.send("k")
		time.Sleep(2 * time.Second)
		a.stop()
		r := &rateLimiter{next: b.record, delay: 10 * time.Second, limit: 2}
		operator := b.node("operator")
		retry := func() {
			natstest.Check(t, RetryMessage(natstest.Within(t, 3*time.Second), operator, Config{Group: "g"}, 1))
			time.Sleep(2 * time.Second)
		}

		next := b.join("b", Config{}, r.handle)
		retry()
		retry()
		next.stop()
		b.join("c", Config{}, r.handle)
		b.await(1)

		calls := r.callTimes()
		if len(calls) != 3 {
			t.Fatalf("the calls were at %v, want 3", calls)
		}
		if got := calls[2].Sub(calls[1]); got < r.delay {
			t.Errorf("the second delay lasted %v, want %v", got, r.delay)
		}
	})
}

// The postponed keys are due faster than the workers can call them, and their messages are older.
func TestPostponedKeysDoNotStarveOthers(t *testing.T) {
	natstest.Medium(t)
	for name, cfg := range map[string]Config{"of workers": {Workers: 4}, "of memory": {Workers: 1, Buffer: 8 << 10}} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			b := newFixture(t, s)
			for i := range 100 {
				b.send(fmt.Sprint("k", i%20))
			}
			r := &rateLimiter{next: b.record, delay: 0, takes: 100 * time.Millisecond}
			b.join("a", cfg, r.handle)
			time.Sleep(8 * time.Second)

			b.publish(10, 10)
			time.Sleep(2 * time.Second)

			if got := b.count(); got != 10 {
				t.Errorf("%d of 10 healthy keys are handled", got)
			}
		})
	}
}

// Neither the delay counts as lag, nor the age of the messages that have waited behind it.
func TestPostponementIsNoLag(t *testing.T) {
	natstest.Long(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		slow := func(ctx context.Context, m *Message) error {
			time.Sleep(5 * time.Second)
			return b.record(ctx, m)
		}
		r := &rateLimiter{next: slow, delay: 330 * time.Second, limit: 1}
		a := b.join("a", Config{}, r.handle)
		b.send("k", "k", "k")

		time.Sleep(320 * time.Second)
		checkGroupProblem(t, a.node, "")

		time.Sleep(18 * time.Second)
		checkGroupProblem(t, a.node, "")
		b.await(3)
	})
}

func TestPostponedMessageExpires(t *testing.T) {
	natstest.Long(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		b.limitAge(150 * time.Second)
		r := &rateLimiter{next: b.record, delay: time.Hour, limit: 1}
		a := b.join("a", Config{}, r.handle)
		b.send("k")
		time.Sleep(70 * time.Second)
		checkGroupProblem(t, a.node, "")

		b.send("k")
		time.Sleep(10 * time.Second)
		checkGroupProblem(t, a.node, "key k, postponed, and the stream deletes the message at the age of 2m30s")

		// The key does not wait for the rest of its delay, in which its next message would expire.
		// The server's expiry does not follow fake time, so a purge stands in for it.
		natstest.Check(t, natstest.Stream(t, b.js, "ORDERS").Purge(t.Context(), jetstream.WithPurgeSequence(2)))
		time.Sleep(5 * time.Second)
		checkGroupProblem(t, a.node, "lost 1 message")
		if got := b.count(); got != 1 {
			t.Errorf("%d messages are handled, want the second one", got)
		}
	})
}

func TestPostponedKeysAtTheLimitAreReported(t *testing.T) {
	natstest.Long(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		keys := keysOfOnePartition(maxPendingKeys + 1)
		r := &rateLimiter{delay: time.Hour}
		a := b.join("a", Config{}, r.handle)
		b.send(keys[:maxPendingKeys]...)
		b.send(keys[0])
		time.Sleep(65 * time.Second)
		checkGroupProblem(t, a.node, "")
		if got := b.lag(a).Blocked; got != 0 {
			t.Errorf("%d partitions are blocked although no other key waits", got)
		}

		b.send(keys[maxPendingKeys])
		time.Sleep(3 * time.Second)
		checkGroupProblem(t, a.node, "other keys wait in 1 partition")
		if got := b.lag(a); got.Blocked != 1 || len(got.Postponed) != maxPendingKeys {
			t.Errorf("ReadLag has %d blocked partitions and %d postponed keys, want 1 and %d", got.Blocked, len(got.Postponed), maxPendingKeys)
		}
	})
}

func TestPostponedProblem(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Now()
	for _, tt := range []struct {
		age, maxAge time.Duration
		want        string
	}{
		{age: 6 * day},
		{age: 8 * day, want: "postponed, and the message is over a week old"},
		{age: 8 * day, maxAge: 30 * day, want: "postponed, and the message is over a week old"},
		{age: 11 * time.Hour, maxAge: day},
		{age: 13 * time.Hour, maxAge: day, want: "postponed, and the stream deletes the message at the age of 24h0m0s"},
	} {
		q := &keyQueue{postponed: true, msgTime: now.Add(-tt.age)}
		if got := q.postponedProblem(now, tt.maxAge, false); got != tt.want {
			t.Errorf("age %v of %v: got %q, want %q", tt.age, tt.maxAge, got, tt.want)
		}
	}
}

// The last result decides whether a key is stuck or postponed, and the failures keep counting.
func TestPostponeBetweenFailures(t *testing.T) {
	natstest.Medium(t)
	for name, failure := range map[string]error{"an error": errors.New("503"), "a crash": ErrCrashed} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			b := newFixture(t, s)
			var calls atomic.Int64
			a := b.join("a", Config{Backoff: 4 * time.Second, MaxBackoff: 4 * time.Second}, func(context.Context, *Message) error {
				if calls.Add(1) == 2 {
					return Postpone(4 * time.Second)
				}
				return failure
			})
			b.send("k")
			time.Sleep(7 * time.Second)
			if got := b.lag(a); len(got.Stuck) != 0 || len(got.Postponed) != 1 {
				t.Errorf("after Postpone, ReadLag = %+v, want only a postponed key", got)
			}

			time.Sleep(4 * time.Second)
			if got := b.lag(a); len(got.Stuck) != 1 || got.Stuck[0].Attempts != 2 || len(got.Postponed) != 0 {
				t.Errorf("after the next failure, ReadLag = %+v, want only a stuck key with 2 attempts", got)
			}
		})
	}
}

// A suspect that runs alone pauses all other keys, which must not recur after every delay.
func TestPostponedSuspectRunsAloneOnlyOnce(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		var crashed atomic.Bool
		r := &rateLimiter{next: b.record, takes: 900 * time.Millisecond}
		b.join("a", Config{Attempts: 2}, func(ctx context.Context, m *Message) error {
			if !crashed.Swap(true) {
				return ErrCrashed
			}
			return r.handle(ctx, m)
		})
		b.send("k")
		time.Sleep(3 * time.Second)

		for i := range 5 {
			b.send("healthy")
			time.Sleep(200 * time.Millisecond)
			if got := b.count(); got != i+1 {
				t.Fatalf("%d of %d healthy messages are handled", got, i+1)
			}
		}
	})
}

// A postponed message that was at its handler in a crash may be the cause, and must not stay hidden.
func TestCrashEndsAPostponement(t *testing.T) {
	postponedKey := consumerecord.KeyStatus{PostponedAt: time.Now(), PostponedUntil: time.Now()}
	cur := consumerecord.Cursor{
		Pending: []consumerecord.PendingKey{
			{Key: "ran", Seqs: []uint64{1}, KeyStatus: postponedKey},
			{Key: "waited", Seqs: []uint64{2}, KeyStatus: postponedKey},
		},
		Inflight: []consumerecord.InflightMsg{{Seq: 1, Running: true, Crashes: 1, Key: "ran"}, {Seq: 2, Crashes: 1, Key: "waited"}},
	}

	backlog := consumerecord.BacklogOf([]consumerecord.Cursor{cur})

	if got := backlog.Stuck; len(got) != 1 || got[0].Key != "ran" {
		t.Errorf("the stuck keys are %+v, want only ran", got)
	}
	if got := backlog.Postponed; len(got) != 1 || got[0].Key != "waited" {
		t.Errorf("the postponed keys are %+v, want only waited", got)
	}
}
