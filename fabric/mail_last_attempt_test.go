package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// lastAttemptTimeout is how long a last attempt may run alone.
const lastAttemptTimeout = 10 * time.Minute

// crashHolding lets that many processes of b crash, each after it has received count messages.
func crashHolding(t *testing.T, s *natstest.Server, crashes, count int, tune func(*fabric.Config)) {
	t.Helper()
	for range crashes {
		b, link := joinLink(t, s, "b", tune)
		for range count {
			receiveMail(t, b)
		}
		crash(b, link)
		time.Sleep(2 * ttl) // the server redelivers them all, in order
	}
}

// timeNextMail receives a message, and returns how long that took.
func timeNextMail(t *testing.T, b *fabric.Node) time.Duration {
	t.Helper()
	began := time.Now()
	if _, err := b.Receive(within(t, 2*lastAttemptTimeout)); err != nil {
		t.Fatalf("%s receives nothing: %v", b.PID(), err)
	}
	return time.Since(began)
}

// The handlers outlast the short waits after a crash, so the other messages run in every crash but
// the last.
func TestCrashingMessageIsTheOnlyDeadLetter(t *testing.T) {
	natstest.Long(t)
	const attempts = 3
	for form, store := range mailForms {
		natstest.RunBubble(t, form, func(t *testing.T, s *natstest.Server) {
			a := join(t, s, writer)
			store(t, s, a, "1", "2")
			mustSendMail(t, a, "b", "poison")

			for range attempts {
				b, link := joinLink(t, s, "b", mailAttempts(attempts))
				poisoned := make(chan struct{})
				go b.Handle(t.Context(), 4, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
					if string(m.Data) == "poison" {
						link.Sever()
						close(poisoned)
					}
					select {
					case <-time.After(4 * ttl):
					case <-ctx.Done():
					}
					return nil, ctx.Err()
				})
				<-poisoned
				crash(b, link)
				time.Sleep(2 * ttl)
			}

			expectNoMessage(t, join(t, s, "b", mailAttempts(attempts)), 2*ttl)
			var dead []string
			for _, d := range deadLetters(t, a) {
				dead = append(dead, string(d.Message.Data))
			}
			if want := []string{"poison"}; !slices.Equal(dead, want) {
				t.Errorf("the dead letters are %v, want %v", dead, want)
			}
		})
	}
}

// A program that collects messages before it calls Done waits for the timeout, but only once.
func TestLastAttemptRunsAloneUntilATimeout(t *testing.T) {
	natstest.Long(t)
	for form, store := range mailForms {
		natstest.RunBubble(t, form, func(t *testing.T, s *natstest.Server) {
			texts := numbers(4)
			a := join(t, s, writer)
			store(t, s, a, texts...)
			leave(t, a)
			crashHolding(t, s, 2, len(texts), mailAttempts(3))

			var warnings atomic.Int32
			b := join(t, s, "b", mailAttempts(3), func(c *fabric.Config) {
				c.Logger = natstest.OnLog(func(r slog.Record) {
					if r.Level == slog.LevelWarn && strings.Contains(r.Message, "one at a time") {
						warnings.Add(1)
					}
				})
			})
			done(t, receiveMail(t, b), nil)
			if got := timeNextMail(t, b); got > time.Second {
				t.Errorf("a finished last attempt delays the next message by %v, want no delay", got)
			}
			if got := timeNextMail(t, b).Round(time.Second); got != lastAttemptTimeout {
				t.Errorf("an unfinished last attempt delays the next message by %v, want %v", got, lastAttemptTimeout)
			}
			if got := timeNextMail(t, b); got > 2*ttl {
				t.Errorf("after the timeout, the next message is delayed by %v, want at most %v", got, 2*ttl)
			}
			if got := warnings.Load(); got != 1 {
				t.Errorf("the node has logged %d times why messages run one at a time, want once", got)
			}
		})
	}
}

func TestOnlyALastAttemptAfterTwoCrashesRunsAlone(t *testing.T) {
	natstest.Medium(t)
	cases := map[string]struct{ attempts, crashes int }{
		"one crash":     {attempts: 2, crashes: 1},
		"attempts left": {attempts: 4, crashes: 2},
	}
	for form, store := range mailForms {
		for name, c := range cases {
			natstest.RunBubble(t, form+"/"+name, func(t *testing.T, s *natstest.Server) {
				store(t, s, join(t, s, writer), "1", "2")
				crashHolding(t, s, c.crashes, 2, mailAttempts(c.attempts))

				b := join(t, s, "b", mailAttempts(c.attempts))
				receiveMail(t, b)
				if got := timeNextMail(t, b); got > 2*ttl {
					t.Errorf("the second message is delayed by %v, want at most %v", got, 2*ttl)
				}
			})
		}
	}
}

// One digit of the stored record holds at most 61 attempts.
func TestManyAttemptsCountAcrossALeave(t *testing.T) {
	natstest.Medium(t)
	const attempts, failures = 65, 63
	for form, store := range mailForms {
		natstest.RunBubble(t, form, func(t *testing.T, s *natstest.Server) {
			quickRetries := func(c *fabric.Config) { c.Mailbox.Backoff = time.Nanosecond }
			store(t, s, join(t, s, writer), "1")
			b := join(t, s, "b", mailAttempts(attempts), quickRetries)
			for range failures {
				done(t, receiveMail(t, b), errors.New("no"))
			}
			receiveMail(t, b)
			leave(t, b)

			b = join(t, s, "b", mailAttempts(attempts), quickRetries)
			if got, want := countAttemptsLeft(t, b), attempts-failures; got != want {
				t.Errorf("%d attempts are left, want %d", got, want)
			}
		})
	}
}

// The server's count includes lost deliveries. So it replaces the stored attempts only if the bucket
// refuses them for a reason that may last.
func TestAttemptsLeftAfterARefusedWrite(t *testing.T) {
	natstest.Medium(t)
	const attempts, lost = 5, 2
	cases := map[string]struct {
		errCode jetstream.ErrorCode
		want    int
	}{
		"no leader":         {errCode: jsapi.Unavailable, want: attempts - 1},
		"too many requests": {errCode: jsapi.TooManyRequests, want: attempts - 1},
		"no room":           {errCode: jsapi.AccountFull, want: attempts - 1 - lost},
	}
	for form, store := range mailForms {
		for name, c := range cases {
			natstest.RunBubble(t, form+"/"+name, func(t *testing.T, s *natstest.Server) {
				store(t, s, join(t, s, writer), "1")
				b, link := joinLink(t, s, "b", mailAttempts(attempts))
				receiveMail(t, b)
				synctest.Wait()
				crash(b, link)
				loseDeliveries(t, s, lost)

				s.Intercept("$KV.fab_c_production."+bucketkey.MailAttempts("b"), func([]byte) []byte {
					return fmt.Appendf(nil, `{"error":{"code":503,"err_code":%d,"description":%q}}`, c.errCode, name)
				})
				if got := countAttemptsLeft(t, join(t, s, "b", mailAttempts(attempts))); got != c.want {
					t.Errorf("%d attempts are left, want %d", got, c.want)
				}
			})
		}
	}
}
