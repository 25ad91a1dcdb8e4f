package consume

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// While a stream that Join needs has no leader, Join waits, but not beyond the end of its context.
func TestJoinWaitsForElection(t *testing.T) {
	natstest.Slow(t)
	const unavailable = `{"error":{"code":503,"err_code":10008,"description":"JetStream system temporarily unavailable"}}`
	for _, tt := range []struct{ name, subject, reply string }{
		{"input does not reply", "$JS.API.STREAM.INFO.ORDERS", ""},
		{"input is unavailable", "$JS.API.STREAM.INFO.ORDERS", unavailable},
		{"output is unavailable", "$JS.API.STREAM.INFO.BILLS", unavailable},
		{"bucket is unavailable", "$JS.API.STREAM.MSG.GET.>", unavailable},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withFixture(t, func(t *testing.T, b *fixture) {
				n, cfg := b.node("a"), Config{Stream: "ORDERS", Group: "g", Output: b.bills(nil)}
				elect := b.s.Intercept(tt.subject, func([]byte) []byte { return append([]byte(nil), tt.reply...) })
				if _, err := Join(natstest.Within(t, 7*time.Second), n, cfg); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("Join without a leader = %v, want the error of its context", err)
				}
				time.AfterFunc(12*time.Second, elect)
				c := natstest.Must(Join(natstest.Within(t, time.Minute), n, cfg))(t)
				natstest.Check(t, c.Leave(t.Context()))
			})
		})
	}
}

// Join refuses a member whose stream or key differs from the group's.
func TestJoinRefusesOtherInput(t *testing.T) {
	natstest.Medium(t)
	for _, state := range []string{"no progress yet", "start record of 0.3.0", "no start record"} {
		t.Run(state, func(t *testing.T) {
			withFixture(t, func(t *testing.T, b *fixture) {
				natstest.CreateStream(t, b.js, jetstream.StreamConfig{Name: "REFUNDS"})
				n := b.node("b")
				if state == "no progress yet" {
					defer b.member("a", Config{}).Leave(t.Context())
				} else {
					a := b.join("a", Config{}, nil)
					time.Sleep(2 * DefaultSaveEvery)
					a.stop()
					var record []byte
					if state == "start record of 0.3.0" {
						record = []byte(`{"partitions":64,"level":3,"created":"2000-01-01T00:00:00Z"}`)
					}
					replace := func([]byte) ([]byte, error) { return record, nil }
					natstest.Check(t, inside.Host(n).Session.Bucket().Update(t.Context(), consumerecord.StartKey("g"), 0, replace))
				}
				for _, cfg := range []Config{{Stream: "REFUNDS", Group: "g", KeyToken: 2}, {Stream: "ORDERS", Group: "g", KeyToken: 1}} {
					c, err := Join(t.Context(), n, cfg)
					if !errors.Is(err, ErrMismatch) {
						t.Errorf("Join with %+v = %v, want ErrMismatch", cfg, err)
					}
					if err == nil {
						c.Leave(t.Context())
					}
				}
				c := natstest.Must(Join(t.Context(), n, Config{Stream: "ORDERS", Group: "g", KeyToken: 2}))(t)
				natstest.Check(t, c.Leave(t.Context()))
			})
		})
	}
}

// A member whose stream connection is closed permanently gives up its partitions, and Handle says why.
func TestStreamConnectionClosed(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		a := b.member("a", Config{})
		done := natstest.Go(func() error { return a.Handle(natstest.Within(t, 30*time.Second), b.record) })
		b.join("b", Config{}, nil)
		b.publish(30, 30)
		b.await(30)
		a.js.Conn().Close()
		if err := <-done; !errors.Is(err, nats.ErrConnectionClosed) {
			t.Errorf("Handle = %v, want nats.ErrConnectionClosed", err)
		}
		b.publish(30, 30)
		b.await(60)
		b.noRepeats()
	})
}

// A member whose role does not let it coordinate gets nothing while it is alone in its group. It says so.
func TestMemberWithoutPartitionsLogsWhy(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		newFixture(t, s).node("candidate")
		n := natstest.Must(fabric.Join(t.Context(), fabric.Config{Cluster: "c", PID: "a", Role: fabric.RoleMember, Conn: s.Connect()}))(t)
		defer n.Leave(natstest.Within(t, time.Hour))
		var advised atomic.Bool
		logger := natstest.OnLog(func(r slog.Record) {
			if strings.Contains(r.Message, "--role candidate") {
				advised.Store(true)
			}
		})
		ctx := natstest.Within(t, 5*time.Second)
		c, err := Join(ctx, n, Config{Stream: "ORDERS", Group: "g", Logger: logger})
		if err == nil {
			err = c.Handle(ctx, func(context.Context, *Message) error { return nil })
		}
		if !advised.Load() {
			t.Errorf("the error is %v, and the log does not advise --role candidate", err)
		}
		t.Log(err)
	})
}

// Streams and groups that cannot be consumed are refused.
func TestJoinRefusesUnusableStreams(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		a := b.join("a", Config{}, nil)
		for _, p := range []jetstream.RetentionPolicy{jetstream.WorkQueuePolicy, jetstream.InterestPolicy} {
			name := "S" + p.String()
			natstest.CreateStream(t, b.js, jetstream.StreamConfig{Name: name, Subjects: []string{name}, Retention: p})
			if _, err := Join(t.Context(), a.node, Config{Stream: name, Group: "h"}); !errors.Is(err, ErrConfig) {
				t.Errorf("Join for a stream of %v = %v, want a *ConfigError", p, err)
			}
		}
		for _, tt := range []struct {
			cfg  Config
			want error
		}{
			{Config{Stream: "NONE", Group: "h"}, ErrNoStream},
			{Config{Group: "h"}, ErrConfig},
			{Config{Stream: "ORDERS", Group: "h", KeyToken: -1}, ErrConfig},
			{Config{Stream: "ORDERS", Group: "h", DeadLetter: "NONE"}, ErrNoStream},
			{Config{Stream: "ORDERS", Group: "h", DeadLetter: "ORDERS"}, ErrConfig},
			{Config{Stream: "ORDERS", Group: "h", Start: Start{At: time.Now().Add(time.Hour)}}, ErrConfig},
			{Config{Stream: "ORDERS", Group: "g", KeyToken: 2}, balance.ErrJoined},
		} {
			if _, err := Join(t.Context(), a.node, tt.cfg); !errors.Is(err, tt.want) {
				t.Errorf("Join with %+v = %v, want %v", tt.cfg, err, tt.want)
			}
		}
		if _, err := Join(t.Context(), a.node, Config{Stream: "ORDERS"}); err == nil {
			t.Error("Join without a group succeeds")
		}
	})
}

// A member ends if its group consumes another stream or has another number of partitions. Otherwise it
// would take messages that nobody handles.
func TestMemberEndsIfGroupHasOtherSettings(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		a := b.join("a", Config{}, nil)
		b.publish(10, 7)
		b.await(10)
		other := b.node("b")
		c := natstest.Must(Join(t.Context(), other, Config{Stream: "ORDERS", Group: "g", KeyToken: 2}))(t)
		c.cfg.KeyToken = 1 // as if Join had not been able to tell
		if err := c.Handle(natstest.Within(t, time.Minute), func(context.Context, *Message) error { return nil }); !errors.Is(err, ErrMismatch) {
			t.Errorf("Handle by another key = %v, want ErrMismatch", err)
		}
		b.publish(10, 7)
		b.await(20)
		a.stop()

		// A coordinator that is no member of package consume can give the group more partitions.
		d := natstest.Must(Join(t.Context(), b.node("d"), Config{Stream: "ORDERS", Group: "h"}))(t)
		natstest.Check(t, d.Leave(t.Context()))
		natstest.Must(balance.Join(t.Context(), other, balance.Config{
			Group: "h", Partitions: 2048, Mode: balance.StrictIndex, OnRevoke: func(context.Context, []int) {},
		}))(t)
		d = natstest.Must(Join(t.Context(), d.node, Config{Stream: "ORDERS", Group: "h"}))(t)
		if err := d.Handle(natstest.Within(t, time.Minute), func(context.Context, *Message) error { return nil }); !errors.Is(err, ErrMismatch) {
			t.Errorf("Handle with 2048 partitions = %v, want ErrMismatch", err)
		}
	})
}
