package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// respondAt has a plain client answer all messages to subject, and returns those that it got.
func respondAt(t *testing.T, nc *nats.Conn, subject string) <-chan string {
	t.Helper()
	got := make(chan string, 1000) // has room for all
	natstest.Subscribe(t, nc, subject, func(m *nats.Msg) {
		got <- string(m.Data)
		answer := &nats.Msg{Data: append([]byte("re "), m.Data...)}
		if string(m.Data) == "fail" {
			answer.Header = nats.Header{"Nats-Service-Error": {"sold out"}, "Nats-Service-Error-Code": {"409"}}
		}
		_ = m.RespondMsg(answer)
	})
	return got
}

// TestPlainClientAnswers: a plain NATS client gets each message by itself, and its usual answer counts.
func TestPlainClientAnswers(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, nc, ctx := join(t, s, "a"), s.Connect(), t.Context()
		for _, c := range []struct {
			subject string
			to      fabric.Message
			from    fabric.PID
		}{
			{"fab.c.production.u.plain.*", fabric.Message{To: "plain"}, "plain"},
			{"orders.lookup", fabric.Message{To: fabric.External, Topic: "orders.lookup"}, fabric.External},
			{"fab.c.production.q.stock.*", fabric.Message{}, fabric.External},
		} {
			got := respondAt(t, nc, c.subject)
			with := func(text string) *fabric.Message { m := c.to; m.Data = []byte(text); return &m }
			ask := func(text string) (*fabric.Message, error) {
				if c.to.To == "" {
					return a.AnycastMsg(ctx, "stock", with(text))
				}
				return a.RequestMsg(ctx, with(text))
			}
			for i := 0; i < 50 && c.to.To != ""; i++ { // in fake time, these would share a frame
				mustSendMsg(t, ctx, a, with(fmt.Sprint(i)))
			}
			for i := 0; i < 50 && c.to.To != ""; i++ {
				if text := <-got; text != fmt.Sprint(i) {
					t.Fatalf("message %d to %s is %q", i, c.subject, text)
				}
			}
			var wg sync.WaitGroup
			for i := range 50 {
				wg.Go(func() {
					if m, err := ask(fmt.Sprint(i)); err != nil || m.From != c.from || string(m.Data) != fmt.Sprint("re ", i) {
						t.Errorf("request %d to %s = %+v, %v, want its answer from %s", i, c.subject, m, err, c.from)
					}
				})
			}
			wg.Wait()
			_, err := ask("fail")
			if e, ok := errors.AsType[*fabric.RemoteError](err); !ok || *e != (fabric.RemoteError{PID: c.from, Code: "409", Message: "sold out"}) {
				t.Errorf("request to %s = %v, want the client's error", c.subject, err)
			}
		}
		if err := a.SendMsg(ctx, &fabric.Message{To: "plain", Mode: fabric.Acked}); err != nil {
			t.Errorf("message of mode Acked: %v", err)
		}
	})
}

// TestPlainSubjects: only the program's own subjects are allowed, and the sender learns if nobody subscribes.
func TestPlainSubjects(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, ctx := join(t, s, "a"), t.Context()
		for _, subject := range []string{"", "a b", "a\r\nb", "a..b", "a.", "a.*", "a.>", "fab.c.production.b.z", "$JS.API.INFO", "_INBOX.x", string(make([]byte, 600))} {
			if _, ok := errors.AsType[*fabric.NameError](a.SendMsg(ctx, &fabric.Message{To: fabric.External, Topic: subject})); !ok {
				t.Errorf("a message to the subject %q is not refused with a NameError", subject)
			}
		}
		m := &fabric.Message{To: fabric.External, Topic: "nobody.here"}
		if _, err := a.RequestMsg(ctx, m); !errors.Is(err, fabric.ErrNoReceiver) {
			t.Errorf("RequestMsg = %v, want ErrNoReceiver", err)
		}
		if err := errors.Join(a.SendMsg(ctx, m), a.Flush(ctx)); !errors.Is(err, fabric.ErrNoReceiver) {
			t.Errorf("SendMsg and Flush = %v, want ErrNoReceiver", err)
		}
		m.Data = make([]byte, 2<<20)
		if _, err := a.RequestMsg(ctx, m); !errors.Is(err, fabric.ErrTooLarge) {
			t.Errorf("RequestMsg of 2 MiB = %v, want ErrTooLarge", err)
		}
	})
}

// TestBystandersDoNotAnswer: a client that reads along does not answer for a member or in a Gather, and the
// acknowledgement of a stream that stores requests is no answer.
func TestBystandersDoNotAnswer(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b, nc, ctx := join(t, s, "a"), join(t, s, "b"), s.Connect(), t.Context()
		await(t, a, "a", "b")
		slow := func(context.Context, *fabric.Message) ([]byte, error) {
			time.Sleep(time.Second)
			return []byte("b"), nil
		}
		go func() { _ = b.Handle(ctx, 1, slow) }()
		go func() { _ = b.Serve(ctx, "stock", 1, slow) }()
		respondAt(t, nc, "fab.c.production.u.b.*")
		respondAt(t, nc, "fab.c.production.b.*")
		natstest.CreateStream(t, natstest.JetStream(t, nc), jetstream.StreamConfig{Name: "AUDIT", Subjects: []string{"fab.c.production.q.>"}})
		check := func(m *fabric.Message, err error) bool {
			if err != nil || m.From != "b" || string(m.Data) != "b" {
				t.Errorf("answer %+v, %v, want that of b", m, err)
			}
			return true
		}
		synctest.Wait()
		check(a.Request(ctx, "b", nil))
		check(a.Anycast(ctx, "stock", nil))
		a.Gather(ctx, fabric.Query{}, nil)(check)
	})
}

// TestReservedHeadersAreDropped: a handler can pass on the header of each message that it gets.
func TestReservedHeadersAreDropped(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, nc := join(t, s, "a"), s.Connect()
		h := nats.Header{"traceparent": {"00-1-2-01"}, "Nats-Trace-Dest": {"traces"}, "fab-x": {"1"}, "Description": {"d"}}
		natstest.PublishMsg(t, nc, &nats.Msg{Subject: "fab.c.production.u.a.ext", Header: h})
		m := receiveMail(t, a)
		if keys := slices.Collect(maps.Keys(m.Header)); !slices.Equal(keys, []string{"traceparent"}) {
			t.Errorf("the header has %q, want traceparent only", keys)
		}
	})
}

// TestRestartLosesNoRequest: one of two busy replicas is restarted again and again. Each request is handled once.
func TestRestartLosesNoRequest(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var handled sync.Map
		quiet := func(c *fabric.Config) { c.Logger = nil }
		serve := func(pid string) (stop func(drain bool)) {
			n := join(t, s, pid, quiet)
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan struct{})
			go func() {
				defer close(done)
				_ = n.Serve(ctx, "s", 2, func(_ context.Context, m *fabric.Message) ([]byte, error) {
					if _, again := handled.LoadOrStore(m.ID, true); again {
						t.Errorf("request %d is handled twice", m.ID)
					}
					time.Sleep(30 * time.Millisecond)
					return nil, nil
				})
			}()
			synctest.Wait()
			return func(drain bool) {
				defer cancel()
				if !drain {
					cancel()
					<-done
				}
				if err := n.Drain(within(t, time.Minute)); err != nil {
					t.Error(err)
				}
			}
		}
		serve("a")
		stop, client := serve("b"), join(t, s, "client", quiet)
		var wg sync.WaitGroup
		for range 16 {
			wg.Go(func() {
				for end := time.Now().Add(3 * time.Second); time.Now().Before(end); {
					if _, err := client.Anycast(t.Context(), "s", nil); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		for i := range 6 {
			time.Sleep(310 * time.Millisecond)
			stop(i%3 == 0)
			stop = serve("b")
		}
		wg.Wait()
	})
}

// TestJetStreamSubjects: a subject with a blank or a line break is refused. The server would take what follows for
// something else.
func TestJetStreamSubjects(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx := within(t, time.Minute)
		js := natstest.Must(join(t, s, "a").JetStream(ctx))(t)
		defer js.Conn().Close()
		for _, subject := range []string{"orders.of ada", "orders.of\r\nPING", ""} {
			if err := js.Conn().Publish(subject, nil); !errors.Is(err, nats.ErrBadSubject) {
				t.Errorf("publish to %q = %v, want ErrBadSubject", subject, err)
			}
		}
		natstest.Check(t, js.Conn().FlushWithContext(ctx))
	})
}

func TestPlainClientGetsEachMessageOfATopic(t *testing.T) {
	forOneAndThreeServers(t, func(t *testing.T, newConfig func(fabric.PID) fabric.Config) {
		a, plain := joinAt(t, newConfig("a")), newConfig("")
		nc := natstest.Dial(t, plain.URL, plain.NATS...)
		sub := natstest.Must(nc.SubscribeSync("fab.c.production.g.>"))(t)
		time.Sleep(time.Second) // until all servers know the subscription

		burst := numbers(1000) // in fake time, these could share frames
		for _, text := range burst {
			natstest.Check(t, a.Publish(t.Context(), "prices", []byte(text)))
		}

		for _, want := range burst {
			if got := natstest.Must(sub.NextMsg(time.Second))(t).Data; string(got) != want {
				t.Fatalf("the client got %.20q, want %q", got, want)
			}
		}
	})
}
