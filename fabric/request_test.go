package fabric

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// TestErrorTextIsCut: the text of a long error ends with a whole character.
func TestErrorTextIsCut(t *testing.T) {
	want := strings.Repeat("€", maxErrorText/3)
	if _, text := errorText(errors.New(want + "€€")); string(text) != want {
		t.Errorf("%d bytes that end with %q, want %d", len(text), text[len(text)-4:], len(want))
	}
}

func TestRequest(t *testing.T) {
	s := startServer(t)
	v := viewWith("slow")
	a := startNode(t, connect(t, s), "a", v, nil)
	b := startNode(t, connect(t, s), "b", nil, nil)
	ctx := deadline(t)
	go func() {
		_ = b.Handle(t.Context(), 2, func(_ context.Context, m *Message) ([]byte, error) {
			switch string(m.Data) {
			case "fail":
				return nil, errors.New("no such table")
			case "by hand":
				if err := m.ReplyError(ctx, &RemoteError{Code: "E7", Message: "closed"}); err != nil {
					t.Error("ReplyError:", err)
				}
				return []byte("late"), nil
			case "empty":
				return nil, nil
			case "huge":
				return make([]byte, 2<<20), nil
			case "longerror":
				return nil, errors.New(strings.Repeat("x", 1<<20))
			}
			return append([]byte("re: "), m.Data...), nil
		})
	}()
	for range 100 {
		m, err := a.Request(ctx, "b", []byte("x"))
		if err != nil || string(m.Data) != "re: x" || m.From != "b" || m.To != "a" || m.ID == 0 || m.IsRequest() {
			t.Fatalf("Request = %+v, %v", m, err)
		}
	}
	if m, err := a.Request(ctx, "b", []byte("empty")); err != nil || len(m.Data) != 0 {
		t.Errorf("Request = %+v, %v, want an empty answer", m, err)
	}
	if m, err := a.Request(ctx, "b", []byte("huge")); err != nil || len(m.Data) != 2<<20 {
		t.Errorf("Request of a huge answer = %v", err)
	}
	for data, text := range map[string]string{"fail": "no such table", "longerror": "xxx", "by hand": "closed"} {
		_, err := a.Request(ctx, "b", []byte(data))
		if re, ok := errors.AsType[*RemoteError](err); !ok || re.PID != "b" || !strings.Contains(re.Message, text) {
			t.Errorf("Request(%q) = %.100v, want a RemoteError of %q", data, err, text)
		}
	}
	for to, want := range map[PID]error{"nobody": ErrNoPeer, "slow": ErrUnreachable, "joining": ErrUnreachable} {
		if _, err := a.Request(ctx, to, nil); !errors.Is(err, want) {
			t.Errorf("Request to %s = %v, want %v", to, err, want)
		}
	}
	if err := a.Flush(ctx); err != nil {
		t.Errorf("Flush after failed requests = %v, want nil: their callers know", err)
	}
	if n := a.Stats().Undeliverable; n != 0 {
		t.Errorf("Undeliverable = %d, want 0", n)
	}
}

func TestRequestTimesOut(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := pairOn(t, s.Connect(), s.Connect())
		ctx := natstest.Within(t, time.Second)
		got := natstest.Go(func() *Message { return receive(t, b) })
		_, err := a.Request(ctx, "b", nil)
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "to b") {
			t.Errorf("Request = %v, want DeadlineExceeded and the receiver's name", err)
		}
		late := <-got
		if err := late.Reply(deadline(t), nil); err != nil {
			t.Errorf("late Reply = %v", err)
		}
		cancelled, stop := context.WithCancelCause(t.Context())
		cause := errors.New("enough")
		go func() { receive(t, b); stop(cause) }()
		if _, err := a.Request(cancelled, "b", nil); !errors.Is(err, cause) {
			t.Errorf("Request = %v, want the cause of ctx's end", err)
		}
		mustFlush(t, deadline(t), a)
		if s := a.Stats(); s.Invalid != 0 {
			t.Errorf("a late answer was counted as invalid")
		}
		if n := a.transport.outcomes.calls.Len(); n != 0 {
			t.Errorf("%d calls are left", n)
		}
	})
}

func TestReplyOnce(t *testing.T) {
	a, b := pair(t, startServer(t))
	ctx := deadline(t)
	done := natstest.Go(func() error {
		m, err := a.Request(ctx, "b", nil)
		if err == nil && string(m.Data) != "first" {
			err = fmt.Errorf("answer %q", m.Data)
		}
		return err
	})
	m := receive(t, b)
	if !m.IsRequest() {
		t.Fatal("IsRequest = false")
	}
	ended, cancel := context.WithCancel(ctx)
	cancel()
	if err := m.Reply(ended, nil); !errors.Is(err, context.Canceled) {
		t.Errorf("Reply under an ended context = %v", err)
	}
	natstest.Check(t, m.Reply(ctx, []byte("first")))
	if err := m.Reply(ctx, []byte("second")); !errors.Is(err, ErrReplied) {
		t.Errorf("second Reply = %v, want ErrReplied", err)
	}
	natstest.Check(t, <-done)
}

func TestConcurrentRequests(t *testing.T) {
	s := startServer(t)
	a, b := pair(t, s)
	go func() { _ = b.Handle(t.Context(), 4, echo) }()
	ctx := deadline(t)
	var wg sync.WaitGroup
	for w := range 16 {
		wg.Go(func() {
			for i := range 200 {
				data := fmt.Sprint(w, i)
				if m, err := a.Request(ctx, "b", []byte(data)); err != nil || string(m.Data) != data {
					t.Errorf("Request(%s) = %v, %v", data, m, err)
				}
			}
		})
	}
	wg.Wait()
}

// end is how the address of the answer ends.
func (rs *replyState) end() string { return "." + string(wire.AppendID(nil, rs.id)) + "-" + rs.secret }

// TestForgedAnswers: what is published to class r ends no request, unless it is
// the answer of the one that was asked.
func TestForgedAnswers(t *testing.T) {
	s := startServer(t)
	a, b := pair(t, s)
	raw := connect(t, s)
	ctx := deadline(t)
	type result struct {
		m   *Message
		err error
	}
	done := natstest.Go(func() result { m, err := a.Request(ctx, "b", nil); return result{m, err} })
	m := receive(t, b)
	nonce, id := m.replyState().nonce, m.replyState().end() // ".<n>-<secret>"
	number, _, _ := strings.Cut(id, "-")
	at := "fab.c1.test.r.a."
	forged := []string{
		"b", "b.x", "b.a" + nonce, "b.2a" + nonce + id, "b.z" + nonce + id,
		"b.a" + nonce + number, "b.a" + nonce + id + "x", "b.q" + nonce + id, "b.s" + nonce + number,
		"b.f" + nonce + id, "b.n" + nonce + id, "..a" + nonce + id,
		// As an answer, but of another process or with another secret: no request
		// to be found, so it is late, not invalid.
		"c.a" + nonce + id, "_.a" + nonce + id, "b.a" + nonce + number + "-0123456789",
		"b.a012345" + id, // for another node with this PID
	}
	for _, end := range forged {
		natstest.Publish(t, raw, at+end, []byte("forged"))
	}
	// A PubAck of JetStream's is aimed by its reply subject; a direct get has headers.
	foreign := nats.NewMsg(at + "b.a" + nonce + id)
	foreign.Header.Set("Nats-Stream", "S")
	natstest.PublishMsg(t, raw, foreign)
	natstest.Flush(t, raw)
	natstest.Check(t, ack(ctx, a, Message{To: "b"})) // everything forged has been seen
	select {
	case r := <-done:
		t.Fatalf("a forged answer was taken: %+v, %v", r.m, r.err)
	default:
	}
	mustReply(t, m, []byte("true"))
	if r := <-done; r.err != nil || string(r.m.Data) != "true" {
		t.Errorf("Request = %+v, %v", r.m, r.err)
	}
	if got, want := a.Stats().Invalid, uint64(len(forged)-4); got < want-1 || got > want+1 {
		t.Errorf("Invalid = %d, want about %d", got, want)
	}
}

func TestHandle(t *testing.T) {
	s := startServer(t)
	a, b := pair(t, s)
	ctx, cancel := context.WithCancelCause(deadline(t))
	const workers = 4
	var running, most, handled atomic.Int32
	gate := make(chan struct{})
	open := sync.OnceFunc(func() { close(gate) })
	ended := natstest.Go(func() error {
		return b.Handle(ctx, workers, func(ctx context.Context, m *Message) ([]byte, error) {
			n := running.Add(1)
			for old := most.Load(); n > old && !most.CompareAndSwap(old, n); old = most.Load() {
			}
			if n == workers {
				open() // all are at work at once
			}
			<-gate
			running.Add(-1)
			if m.IsRequest() && string(m.Data) == "self" {
				return []byte("ignored"), m.Reply(ctx, []byte("mine"))
			}
			handled.Add(1)
			return []byte("discarded"), errors.New("logged, or sent")
		})
	})
	for range workers + 5 {
		mustSend(t, ctx, a, "b", nil)
	}
	if _, err := a.Request(ctx, "b", nil); err == nil || !strings.Contains(err.Error(), "b answered: logged, or sent") {
		t.Errorf("Request = %v, want the handler's error", err)
	}
	if m, err := a.Request(ctx, "b", []byte("self")); err != nil || string(m.Data) != "mine" {
		t.Errorf("Request = %v, %v, want what the handler itself replied", m, err)
	}
	cause := errors.New("enough")
	cancel(cause)
	if err := <-ended; !errors.Is(err, cause) {
		t.Errorf("Handle = %v, want the cause of ctx's end", err)
	}
	if most.Load() != workers || handled.Load() != workers+6 {
		t.Errorf("%d at once, %d handled, want %d and %d", most.Load(), handled.Load(), workers, workers+6)
	}
}

// TestAnswerTooLarge: who asked learns at once that the answer is larger than it takes, and who
// answered is not told of a message that it never sent.
func TestAnswerTooLarge(t *testing.T) {
	s := startServer(t)
	v := viewWith("a", "b")
	a := startNode(t, connect(t, s), "a", v, func(c *transportConfig) { c.inbox.Bytes = 1 << 20 })
	b := startNode(t, connect(t, s), "b", v, nil)
	ctx := deadline(t)
	go func() {
		_ = b.Handle(ctx, 1, func(context.Context, *Message) ([]byte, error) { return make([]byte, 2<<20), nil })
	}()
	if _, err := a.Request(ctx, "b", nil); !errors.Is(err, ErrTooLarge) {
		t.Errorf("Request = %v, want ErrTooLarge", err)
	}
	for _, err := range a.Gather(ctx, Query{}, nil) {
		if u, ok := errors.AsType[Undeliverable](err); !ok || u.To != "b" || !errors.Is(err, ErrTooLarge) {
			t.Errorf("Gather = %v, want ErrTooLarge of b", err)
		}
	}
	if err := b.Flush(ctx); err != nil {
		t.Errorf("Flush of who answered = %v", err)
	}
}

// TestLargeReplyToANodeWithoutInbox: a node that takes no messages gets answers of any size.
func TestLargeReplyToANodeWithoutInbox(t *testing.T) {
	natstest.Medium(t)
	s := startServer(t)
	v := viewWith("b", "off")
	b := startNode(t, connect(t, s), "b", v, nil)
	data := bytes.Repeat([]byte("abcdefghijklm"), 250_000)
	answer := func(context.Context, *Message) ([]byte, error) { return data, nil }
	go func() { _ = b.Handle(t.Context(), 1, answer) }()
	defer serve(t, b, "data", 1, answer)()
	for _, a := range []*Node{
		startNode(t, connect(t, s), "passive", v, func(c *transportConfig) { c.passive = true }),
		startNode(t, connect(t, s), "off", v, func(c *transportConfig) { c.inbox.Off = true }),
	} {
		t.Run(string(a.transport.cfg.pid), func(t *testing.T) {
			ctx := natstest.Within(t, 10*time.Second)
			check := func(how string, m *Message, err error) {
				if err != nil || m.From != "b" || !bytes.Equal(m.Data, data) {
					t.Errorf("%s: %v", how, err)
				}
			}
			for range 3 {
				m, err := a.Request(ctx, "b", nil)
				check("Request", m, err)
				m, err = a.Anycast(ctx, "data", nil)
				check("Anycast", m, err)
				for m, err := range a.Gather(ctx, Query{Count: 1}, nil) {
					check("Gather", m, err)
				}
			}
			if st := a.Stats(); st.Invalid != 0 || st.Received != 0 || st.Assembling != 0 {
				t.Errorf("%+v", st)
			}
		})
	}
	if err := b.Flush(t.Context()); err != nil {
		t.Errorf("Flush of who answered: %v", err)
	}
	if n := b.Stats().Sent; n != 0 {
		t.Errorf("%d answers count as sent messages", n)
	}
}

// TestForgedNoRespondersIsIgnored: that a plain message had no receiver is believed of the server only, and not
// of a JetStream that was had to deliver such words.
func TestForgedNoRespondersIsIgnored(t *testing.T) {
	s := startServer(t)
	a, _ := pair(t, s)
	raw := connect(t, s)
	ctx := deadline(t)
	at := wire.ReturnPrefix + a.transport.nonce + "."
	js := natstest.JetStream(t, raw)
	stream := natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}})
	natstest.Must(stream.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "c"}))(t)
	natstest.Must(js.PublishMsg(ctx, &nats.Msg{Subject: "s", Header: nats.Header{"Status": {"503"}}}))(t)
	natstest.PublishMsg(t, raw, &nats.Msg{Subject: "$JS.API.CONSUMER.MSG.NEXT.S.c", Reply: at + "b.s.1"})
	forged := []string{"b.s.1", "b.s", "b.q.1-0123456789", "c1.test.a.f.1", "c1.test.b.f.1-0123456789", "c1.test.a.s.1", "x"}
	for _, end := range forged {
		natstest.Publish(t, raw, at+end, nil)
	}
	want := uint64(len(forged) + 1)
	natstest.Eventually(t, "the delivery of JetStream", func() bool { return a.Stats().Invalid >= want })
	mustFlush(t, ctx, a)
	if got := a.Stats(); got.Invalid != want || got.Undeliverable != 0 {
		t.Errorf("%+v, want %d invalid", got, want)
	}
}

func TestEndlessTimeoutDoesNotOverflow(t *testing.T) {
	ctx, cancel := context.WithDeadline(t.Context(), time.Now().AddDate(1000, 0, 0))
	defer cancel()
	for _, kind := range []wire.Kind{wire.KindRequest, wire.KindHandle} {
		if got, want := timeoutMillis(ctx, kind), uint64(maxSenderTimeout.Milliseconds()); got != want {
			t.Errorf("the timeout of kind %c is %d ms, want %d", kind, got, want)
		}
	}
}
