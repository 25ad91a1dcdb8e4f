package fabric_test

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A retried message reaches the same process again, although that and the server still remember its ID.
func TestRetryDeadLetter(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a"), join(t, s, "b", oneAttempt)
		admin := join(t, s, "admin", func(c *fabric.Config) { c.Passive = true })
		ctx := within(t, time.Minute)
		mustSendMsg(t, ctx, a, &fabric.Message{To: "b", Mode: fabric.Durable, ID: 9, Type: "T", Header: nats.Header{"K": {"v"}}, Data: []byte("x")})
		conn := natstest.Must(s.Provider().InProcessConn())(t)
		defer conn.Close()
		const header = "NATS/1.0\r\napp/tenant: 7\r\n\r\n"
		fmt.Fprintf(conn, "CONNECT {\"headers\":true}\r\nHPUB fab.c.production.d.b.%s %d %[2]d\r\n%s\r\n", fabric.External, len(header), header)
		receive := func(result error) (got []string) {
			for range 2 {
				m := natstest.Must(b.Receive(ctx))(t)
				got = append(got, fmt.Sprintf("%s %d %s %v %q, attempt %d", m.From, m.ID, m.Type, m.Header, m.Data, m.Attempt()))
				done(t, m, result)
			}
			return got
		}
		first := receive(errors.New("no"))
		for _, d := range awaitDeadLetters(t, admin, 2) {
			natstest.Check(t, admin.RetryDeadLetter(ctx, natstest.Must(admin.DeadLetter(ctx, d.Seq))(t)))
		}
		if again := receive(nil); !slices.Equal(again, first) {
			t.Errorf("after the retry b got %q, want %q", again, first)
		}
		if left := deadLetters(t, admin); len(left) != 0 {
			t.Errorf("%d dead letters are left", len(left))
		}

		natstest.Publish(t, s.Connect(), "fab.c.production.d.b.a", []byte("has no ID"))
		for _, d := range []*fabric.DeadLetter{awaitDeadLetters(t, admin, 1)[0], {}, nil} {
			if err := admin.RetryDeadLetter(ctx, d); !errors.Is(err, fabric.ErrNotRetryable) || len(deadLetters(t, admin)) != 1 {
				t.Errorf("retry of %+v: %v, want ErrNotRetryable and that it stays", d, err)
			}
		}
	})
}

func TestDeleteDeadLetters(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx, a := within(t, time.Minute), join(t, s, "a")
		if err := errors.Join(a.PurgeDeadLetters(ctx, 1), a.DeleteDeadLetter(ctx, 1)); !errors.Is(err, fabric.ErrNoDeadLetter) || errors.Is(err, fabric.ErrNoMail) {
			t.Errorf("without streams: %v, want only ErrNoDeadLetter", err)
		}
		failsAllMail(join(t, s, "b", oneAttempt))
		mustSendMail(t, a, "b", "0", "1", "2", "3")
		dead := awaitDeadLetters(t, a, 4)
		expect := func(want string) {
			t.Helper()
			var got strings.Builder
			for _, d := range deadLetters(t, a) {
				got.WriteString(string(d.Message.Data))
			}
			if got.String() != want {
				t.Errorf("the dead letters are %q, want %q", got.String(), want)
			}
		}
		natstest.Check(t, a.DeleteDeadLetter(ctx, dead[1].Seq))
		for _, seq := range []uint64{0, dead[1].Seq, dead[3].Seq + 1} {
			_, readErr := a.DeadLetter(ctx, seq)
			if err := a.DeleteDeadLetter(ctx, seq); !errors.Is(err, fabric.ErrNoDeadLetter) || !errors.Is(readErr, fabric.ErrNoDeadLetter) {
				t.Errorf("sequence %d: %v and %v, want ErrNoDeadLetter", seq, readErr, err)
			}
		}
		natstest.Check(t, a.PurgeDeadLetters(ctx, 0))
		expect("023")
		natstest.Check(t, a.PurgeDeadLetters(ctx, dead[2].Seq))
		expect("3")
		natstest.Check(t, a.PurgeDeadLetters(ctx, math.MaxUint64))
		expect("")
		mustSendMail(t, a, "b", "4")
		awaitDeadLetters(t, a, 1)
	})
}
