package consume

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// replyUnavailable answers the requests on subject as servers without a leader do, until elect is called.
func (b *fixture) replyUnavailable(subject string) (elect func()) {
	return b.s.Intercept(subject, func([]byte) []byte {
		return []byte(`{"error":{"code":503,"err_code":10008,"description":"JetStream system temporarily unavailable"}}`)
	})
}

// Every administrative call outlasts an outage of the streams or the bucket.
func TestAdminCallsOutlastOutage(t *testing.T) {
	natstest.Slow(t)
	for name, begin := range map[string]func(b *fixture) (end func()){
		"pull requests find no responder": func(b *fixture) func() { return b.s.Leaderless("none", "$JS.API.CONSUMER.MSG.NEXT.ORDERS.*") },
		"input is unavailable":            func(b *fixture) func() { return b.replyUnavailable("$JS.API.STREAM.INFO.ORDERS") },
		"output is unavailable":           func(b *fixture) func() { return b.replyUnavailable("$JS.API.STREAM.PURGE.BILLS") },
		"bucket is unavailable":           func(b *fixture) func() { return b.replyUnavailable("$JS.API.STREAM.MSG.GET.KV_fab_c_production") },
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			b, g := newFixture(t, s), Config{Group: "g"}
			cfg, bill := b.billing("atomic")
			operator := b.node("operator")
			a := b.join("a", cfg, func(ctx context.Context, m *Message) error {
				if m.Key == "bad" {
					return errors.New("no")
				}
				return bill(ctx, m)
			})
			b.send("bad", "ada")
			time.Sleep(2 * time.Second)
			duringOutage := func(name string, call func(context.Context) error) {
				time.AfterFunc(time.Second, begin(b))
				if err := call(natstest.Within(t, time.Minute)); err != nil {
					t.Errorf("%s = %v", name, err)
				}
				time.Sleep(time.Second)
			}
			duringOutage("SkipMessage", func(ctx context.Context) error { return SkipMessage(ctx, operator, g, 1) })
			duringOutage("RetryMessage", func(ctx context.Context) error { return RetryMessage(ctx, operator, g, 1) })
			duringOutage("RetrySkipped", func(ctx context.Context) error { _, err := RetrySkipped(ctx, operator, g); return err })
			duringOutage("ListSkipped", func(ctx context.Context) error { _, err := ListSkipped(ctx, operator, g); return err })
			duringOutage("ListGroups", func(ctx context.Context) error { _, err := ListGroups(ctx, operator); return err })
			a.stop()
			b.send("ada")
			duringOutage("ReadLag", func(ctx context.Context) error {
				lag, err := ReadLag(ctx, operator, g)
				if err == nil && (lag.Behind != 1 || lag.Skips != 3) {
					t.Errorf("lag = %+v, want 1 message behind and 3 skips", lag)
				}
				return err
			})
			duringOutage("DeleteGroup", func(ctx context.Context) error { return DeleteGroup(ctx, operator, g) })
		})
	}
}

// An outage ends a call at its deadline, or after maxAdminOutage if it has none. The error names the cause.
func TestAdminCallGivesUp(t *testing.T) {
	natstest.Slow(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		b.skipFirst("ada")
		operator := b.node("operator")
		defer b.s.Leaderless("none", "$JS.API.CONSUMER.MSG.NEXT.ORDERS.*")()
		for _, deadline := range []time.Duration{0, 3 * time.Second, time.Minute} {
			ctx, want := t.Context(), 30*time.Second
			if deadline > 0 {
				ctx, want = natstest.Within(t, deadline), deadline
			}
			began := time.Now()
			err := RetryMessage(ctx, operator, Config{Group: "g"}, 1)
			if took := time.Since(began); took != want || !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrPending) || !strings.Contains(err.Error(), "503") {
				t.Errorf("deadline %v: RetryMessage = %v after %v, want a timeout that names the 503 after %v", deadline, err, took, want)
			}
		}
	})
}

// An outage that begins after a request was stored does not end the wait for it. If the outage lasts, the request is pending.
func TestOutageWhileRequestIsPending(t *testing.T) {
	for _, call := range []string{"RetryMessage", "RetrySkipped"} {
		natstest.RunBubble(t, call, func(t *testing.T, s *natstest.Server) {
			b := newFixture(t, s)
			b.skipFirst("ada")
			ctx, operator, g := natstest.Within(t, 4*time.Second), b.node("operator"), Config{Group: "g"}
			result := natstest.Go(func() error {
				if call == "RetryMessage" {
					return RetryMessage(ctx, operator, g, 1)
				}
				_, err := RetrySkipped(ctx, operator, g)
				return err
			})
			time.Sleep(time.Second)
			defer b.replyUnavailable("$JS.API.STREAM.MSG.GET.KV_fab_c_production")()
			if err := <-result; ctx.Err() == nil || !errors.Is(err, ErrPending) || !strings.Contains(err.Error(), "temporarily unavailable") {
				t.Errorf("got %v, want ErrPending with the cause, at the deadline", err)
			}
		})
	}
}

// Waiting does not help if the stream is gone or the program's connection is closed.
func TestAdminCallFailsAtOnce(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		b.skipFirst("ada")
		operator, closed := b.node("operator"), natstest.JetStream(t, b.s.Connect())
		closed.Conn().Close()
		natstest.DeleteStream(t, b.js, "ORDERS")
		for want, cfg := range map[error]Config{ErrNoStream: {Group: "g"}, nats.ErrConnectionClosed: {Group: "g", JetStream: closed}} {
			began := time.Now()
			if _, err := ReadLag(t.Context(), operator, cfg); !errors.Is(err, want) || time.Since(began) > time.Second {
				t.Errorf("ReadLag = %v after %v, want %v at once", err, time.Since(began), want)
			}
		}
	})
}
