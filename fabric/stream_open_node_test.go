package fabric_test

import (
	"context"
	"errors"
	"io"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestStreamBeforeFirstWrite: the reader gets a stream to which nothing was written, even if the first
// announcement of the stream is lost.
func TestStreamBeforeFirstWrite(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la, b := writerAndReader(t, s)
		mustOpen(t, t.Context(), a, "b", "first", -1)
		if in := natstest.Must(b.AcceptStream(within(t, 100*time.Millisecond)))(t); in.Name != "first" {
			t.Errorf("accepted %q, want first", in.Name)
		}
		la.Cut()
		la.Kill()
		mustOpen(t, t.Context(), a, "b", "second", -1)
		time.Sleep(time.Second)
		la.Heal()
		if in := natstest.Must(b.AcceptStream(within(t, 4*time.Second)))(t); in.Name != "second" {
			t.Errorf("accepted %q, want second", in.Name)
		}
	})
}

// TestReaderLearnsOfWritersEnd: the reader gets the bytes that have arrived and then ErrStreamAborted, without
// waiting for the stream to time out.
func TestReaderLearnsOfWritersEnd(t *testing.T) {
	natstest.Medium(t)
	leave := func(t *testing.T, a *fabric.Node, _ *natstest.Link) { natstest.Check(t, a.Leave(t.Context())) }
	crash := func(_ *testing.T, _ *fabric.Node, la *natstest.Link) { la.Sever() }
	member := func(*fabric.Config) {}
	for _, c := range []struct {
		name   string
		kind   func(*fabric.Config)
		end    func(*testing.T, *fabric.Node, *natstest.Link)
		within time.Duration
	}{
		{"a member leaves", member, leave, 500 * time.Millisecond},
		{"a passive node leaves", passive, leave, 500 * time.Millisecond},
		{"a guest leaves", func(c *fabric.Config) { c.Guest = true }, leave, 500 * time.Millisecond},
		{"a member crashes", member, crash, fabric.DefaultLease + 500*time.Millisecond},
	} {
		natstest.RunBubble(t, c.name, func(t *testing.T, s *natstest.Server) {
			b := join(t, s, "b")
			a, la := joinLink(t, s, "a", c.kind)
			out, in := openStreamPair(t, t.Context(), a, b)
			natstest.Must(out.Write([]byte("more")))(t)
			time.Sleep(100 * time.Millisecond)
			began := time.Now()
			c.end(t, a, la)
			data, err := io.ReadAll(in)
			if took := time.Since(began); string(data) != "more" || !errors.Is(err, fabric.ErrStreamAborted) || took > c.within {
				t.Errorf("read %q, %v after %v, want more and ErrStreamAborted within %v", data, err, took, c.within)
			}
		})
	}
}

// TestAwaitAccept: without writing, the writer learns when the reader's program has the stream, even if the ack
// that says so is lost.
func TestAwaitAccept(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la, b := writerAndReader(t, s)
		out := mustOpen(t, t.Context(), a, "b", "x", -1)
		if err := out.AwaitAccept(within(t, time.Minute)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("AwaitAccept before AcceptStream = %v, want a timeout", err)
		}
		natstest.Must(b.AcceptStream(t.Context()))(t)
		natstest.Check(t, out.AwaitAccept(within(t, 100*time.Millisecond)))

		out = mustOpen(t, t.Context(), a, "b", "y", -1)
		time.Sleep(time.Second)
		la.Sever()
		natstest.Must(b.AcceptStream(t.Context()))(t)
		time.Sleep(time.Second)
		la.Heal()
		natstest.Check(t, out.AwaitAccept(within(t, 5*time.Second)))

		out = mustOpen(t, t.Context(), a, "nobody", "z", -1)
		if err := out.AwaitAccept(within(t, 100*time.Millisecond)); !errors.Is(err, fabric.ErrNoPeer) {
			t.Errorf("AwaitAccept without a receiver = %v, want ErrNoPeer", err)
		}
	})
}

// TestStreamLimit: MaxStreams streams can be open to one process, and all of them work. One more fails at once,
// whichever end has reached its limit.
func TestStreamLimit(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := writerAndReader(t, s)
		var outs []*fabric.OutStream
		for i := range fabric.MaxStreams {
			outs = append(outs, mustOpen(t, t.Context(), a, "b", strconv.Itoa(i), -1))
		}
		if _, err := a.OpenStream(t.Context(), "b", "", -1); !errors.Is(err, fabric.ErrTooManyStreams) {
			t.Errorf("OpenStream at the limit = %v, want ErrTooManyStreams", err)
		}
		c := join(t, s, "c")
		err := mustOpen(t, t.Context(), c, "b", "", -1).AwaitAccept(within(t, 100*time.Millisecond))
		if !errors.Is(err, fabric.ErrTooManyStreams) || !errors.Is(err, fabric.ErrStreamAborted) {
			t.Errorf("AwaitAccept with a full accept queue = %v, want ErrTooManyStreams and ErrStreamAborted", err)
		}
		var ins []*fabric.InStream
		for range outs {
			ins = append(ins, natstest.Must(b.AcceptStream(within(t, time.Second)))(t))
		}
		openStreamPair(t, t.Context(), c, b)
		for i, out := range outs {
			natstest.Must(out.Write([]byte(strconv.Itoa(i))))(t)
		}
		for _, in := range ins {
			got := make([]byte, len(in.Name))
			if _, err := io.ReadFull(in, got); err != nil || string(got) != in.Name {
				t.Fatalf("stream %s: read %q, %v", in.Name, got, err)
			}
		}
		natstest.Check(t, outs[0].Abort())
		natstest.Check(t, ins[0].Close())
		openStreamPair(t, t.Context(), a, b)
	})
}

// TestStreamMemory: streams that nobody reads take no more than the documented memory, and a stream that is read
// still works beside them.
func TestStreamMemory(t *testing.T) {
	natstest.Slow(t)
	const streams, budget = 200, 16 << 20
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Inbox.Bytes = budget })
		data, buffered := make([]byte, 8<<20), int64(0)
		var outs []*fabric.OutStream
		for range streams {
			out, _ := openStreamPair(t, t.Context(), a, b)
			outs = append(outs, out)
			go func() { _, _ = out.Write(data) }() // blocks until the test ends
		}
		time.Sleep(time.Second)
		for _, out := range outs {
			buffered += out.Acknowledged()
		}
		if least := int64(streams * 32 << 10); buffered < least || buffered > least+budget {
			t.Errorf("%d bytes are buffered, want %d to %d", buffered, least, least+budget)
		}
		out, in := openStreamPair(t, t.Context(), a, b)
		closed := natstest.Go(func() error {
			_, err := out.Write(data)
			return errors.Join(err, out.Close())
		})
		if n, err := io.Copy(io.Discard, in); err != nil || n != int64(len(data)) {
			t.Errorf("read %d bytes, %v, want %d", n, err, len(data))
		}
		natstest.Check(t, errors.Join(in.Close(), <-closed))
	})
}

// TestDrainNamesOpenStreams: a Drain that times out because of an idle stream says so, and aborts the stream.
func TestDrainNamesOpenStreams(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		out, in := openStreamPair(t, t.Context(), a, b)
		if err := a.Drain(within(t, time.Second)); err == nil || !strings.Contains(err.Error(), "1 outgoing and 0 incoming streams were still open") {
			t.Errorf("Drain = %v, want it to name the stream", err)
		}
		if _, err := readToEnd(in); !errors.Is(err, fabric.ErrStreamAborted) {
			t.Errorf("Read: %v, want ErrStreamAborted", err)
		}
		if err := out.Close(); err == nil {
			t.Error("Close of the aborted stream = nil")
		}
	})
}
