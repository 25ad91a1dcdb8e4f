package fabric

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/messaging/intake"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// openAndWrite returns both ends of a stream from a to b, to which text was written.
func openAndWrite(t *testing.T, a, b *Node, size int64, text string) (*OutStream, *InStream) {
	t.Helper()
	out := mustOpen(t, t.Context(), a, b.transport.cfg.pid, "x", size)
	natstest.Must(out.Write([]byte(text)))(t)
	in := natstest.Must(b.AcceptStream(deadline(t)))(t)
	return out, in
}

func TestStream(t *testing.T) {
	a, b := pair(t, startServer(t))
	ctx := deadline(t)
	const size = 20<<20 + 7
	sums := make(chan []byte, 1)
	go func() {
		in, err := b.AcceptStream(ctx)
		if err != nil {
			t.Error(err)
			return
		}
		defer in.Close()
		if in.From != "a" || in.Name != "the file" || in.Size != size {
			t.Errorf("accepted %+v", in)
		}
		h := sha256.New()
		if n, err := io.Copy(h, in); err != nil || n != size {
			t.Errorf("read %d, %v", n, err)
		}
		in.Close() // and its link is forgotten
		sums <- h.Sum(nil)
	}()
	out := mustOpen(t, ctx, a, "b", "the file", size)
	h := sha256.New()
	if n, err := io.CopyN(io.MultiWriter(out, h), rand.NewChaCha8([32]byte{}), size); err != nil || n != size {
		t.Fatalf("wrote %d, %v", n, err)
	}
	// Small traffic flows beside it.
	mustSend(t, ctx, a, "b", []byte("hi"))
	natstest.Check(t, out.Close())
	if n := out.Acknowledged(); n != size {
		t.Errorf("%d acknowledged", n)
	}
	if got := <-sums; !bytes.Equal(got, h.Sum(nil)) {
		t.Error("what was read is not what was written")
	}
	if m := receive(t, b); string(m.Data) != "hi" {
		t.Errorf("received %q", m.Data)
	}
	if n := b.transport.links.intake.Len(); n != 0 {
		t.Errorf("%d links are left", n)
	}
}

// TestStreamSlow: a reader that does not read holds its writer back.
func TestStreamSlow(t *testing.T) {
	a, b := pair(t, startServer(t))
	ctx, cancel := context.WithCancel(deadline(t))
	out := mustOpen(t, ctx, a, "b", "", -1)
	wrote := natstest.Go(func() int {
		n, err := out.Write(make([]byte, 64<<20))
		if !errors.Is(err, context.Canceled) {
			t.Errorf("Write: %v", err)
		}
		return n
	})
	in := natstest.Must(b.AcceptStream(ctx))(t)
	buf := make([]byte, 1<<20)
	natstest.Must(io.ReadFull(in, buf))(t)
	for last := int64(-1); out.Acknowledged() != last; _ = a.transport.nc.Flush() {
		last = out.Acknowledged()
	}
	cancel()
	if n := <-wrote; n > 1<<20+wire.MaxWindow {
		t.Errorf("%d bytes were written to one who read 1 MiB", n)
	}
	if in.Size != -1 {
		t.Errorf("size %d", in.Size)
	}
}

// TestStreamEnds: whichever end gives up, the other learns of it.
func TestStreamEnds(t *testing.T) {
	a, b := pair(t, startServer(t))
	ctx := deadline(t)
	out, in := openAndWrite(t, a, b, -1, "some")
	natstest.Check(t, out.Abort())
	if data, err := io.ReadAll(in); string(data) != "some" || !errors.Is(err, ErrStreamAborted) {
		t.Errorf("read %q, %v from an aborted stream", data, err)
	}
	out, in = openAndWrite(t, a, b, -1, "some")
	natstest.Check(t, in.Close())
	var err error
	for err == nil && ctx.Err() == nil {
		_, err = out.Write(make([]byte, 1000))
	}
	if !errors.Is(err, ErrStreamAborted) {
		t.Errorf("Write to a closed stream: %v", err)
	}
	out, in = openAndWrite(t, a, b, -1, "some")
	go func() {
		_, _ = io.Copy(io.Discard, in)
		_ = in.Close()
	}()
	natstest.Check(t, out.Close())
	if _, err := out.Write(nil); err == nil {
		t.Error("Write after Close succeeds")
	}
	out = mustOpen(t, ctx, a, "nobody", "x", -1)
	_, _ = out.Write([]byte("some"))
	if err := out.Close(); !errors.Is(err, ErrNoPeer) || out.Acknowledged() != 0 {
		t.Errorf("to nobody: %v, and %d bytes acknowledged", err, out.Acknowledged())
	}
	for _, bad := range []struct {
		to   PID
		name string
		size int64
	}{{Everyone, "", -1}, {"a b", "", -1}, {"b", string(make([]byte, 300)), -1}, {"b", "", -2}} {
		if _, err := a.OpenStream(ctx, bad.to, bad.name, bad.size); err == nil {
			t.Errorf("%+v is opened", bad)
		}
	}
}

// TestStreamCloseReportsRejection: Close says whether the reader could use the stream, however short it is.
func TestStreamCloseReportsRejection(t *testing.T) {
	s := startServer(t)
	a, b := pair(t, s)
	ctx := deadline(t)
	for _, c := range []struct {
		name string
		read bool
		end  func(*InStream) error
		want error
	}{
		{"closed unread", false, (*InStream).Close, ErrStreamAborted},
		{"read and closed", true, (*InStream).Close, nil},
		{"read and aborted", true, (*InStream).Abort, ErrStreamAborted},
	} {
		for range 20 {
			out, in := openAndWrite(t, a, b, -1, "x")
			closed := make(chan error, 1)
			go func() { closed <- out.Close() }()
			if c.read {
				if data, err := io.ReadAll(in); string(data) != "x" || err != nil {
					t.Errorf("%s: read %q, %v", c.name, data, err)
				}
			} else if err := b.transport.poll(ctx, func() bool { // until it has come whole
				return in.in.Complete()
			}); err != nil {
				t.Fatal(err)
			}
			select {
			case err := <-closed:
				t.Errorf("%s: Close returned before the reader's did: %v", c.name, err)
				closed <- err
			default:
			}
			natstest.Check(t, c.end(in))
			if _, err := in.Read(make([]byte, 1)); err == nil || !c.read && err == io.EOF {
				t.Errorf("%s: Read after it: %v", c.name, err)
			}
			if err := <-closed; !errors.Is(err, c.want) {
				t.Errorf("%s: Close: %v, want %v", c.name, err, c.want)
			}
		}
	}
}

// TestStreamReaderStopped: a node that did not run for a while does not take that for its
// writers' silence.
func TestStreamReaderStopped(t *testing.T) {
	a, b := pair(t, startServer(t))
	_, in := openAndWrite(t, a, b, -1, "x")
	natstest.Must(io.ReadFull(in, make([]byte, 1)))(t)
	now := time.Now()
	b.transport.links.expireIncoming(now)
	now = now.Add(time.Minute)
	b.transport.links.expireIncoming(now)
	over := func() bool { return b.transport.links.intake.Len() == 0 }
	if over() {
		t.Error("it was given up at once")
	}
	for range wire.LinkStallTimeout/intake.ExpireInterval + 1 {
		now = now.Add(intake.ExpireInterval)
		b.transport.links.expireIncoming(now)
	}
	if !over() {
		t.Fatal("it is not given up")
	}
	if _, err := in.Read(make([]byte, 1)); !errors.Is(err, ErrStreamStalled) {
		t.Errorf("Read: %v, want ErrStreamStalled", err)
	}
}

// TestFlushBesideAStream: Flush does not wait for the readers of streams.
func TestFlushBesideAStream(t *testing.T) {
	a, b := pair(t, startServer(t))
	out, in := openAndWrite(t, a, b, -1, "x")
	closed := natstest.Go(out.Close)
	if data, err := io.ReadAll(in); err != nil || string(data) != "x" {
		t.Errorf("read %q, %v", data, err)
	}
	mustFlush(t, deadline(t), a)
	natstest.Check(t, in.Close())
	natstest.Check(t, <-closed)
}

// slowPeers do not say whether a process is deaf before looks is closed.
type slowPeers struct {
	testPeers
	release chan struct{}
}

func (p slowPeers) hasNoInbox(PID) bool { <-p.release; return false }

// TestStreamOpenedWhileDraining: a drain that begins while a stream is being opened waits for it.
func TestStreamOpenedWhileDraining(t *testing.T) {
	looks := make(chan struct{}) // OpenStream comes to wait for it
	s := startServer(t)
	a := startNode(t, connect(t, s), "a", nil, func(c *transportConfig) {
		c.peers = slowPeers{c.peers.(testPeers), looks}
	})
	startNode(t, connect(t, s), "b", nil, nil)
	ctx := deadline(t)
	opened := natstest.Go(func() *OutStream {
		out, err := a.OpenStream(ctx, "b", "x", -1)
		if err != nil {
			t.Error(err)
		}
		return out
	})
	for a.transport.inflight() == 0 {
		if ctx.Err() != nil {
			t.Error("OpenStream never counted as in flight")
			break
		}
		time.Sleep(time.Millisecond)
	}
	drained := natstest.Go(func() error { return drainTransport(ctx, a.transport) })
	close(looks)
	out := <-opened
	select {
	case err := <-drained:
		t.Errorf("drained with an open stream: %v", err)
	case <-time.After(20 * pollInterval):
	}
	natstest.Check(t, out.Abort())
	natstest.Check(t, <-drained)
}

// TestStreamReadBySize: a reader need not wait for the end of a stream whose size it knows.
func TestStreamReadBySize(t *testing.T) {
	a, b := pair(t, startServer(t))
	for _, c := range []struct {
		more string // written behind what was announced
		end  func(*InStream) error
		want error
	}{
		{"", (*InStream).Close, nil},
		{"", (*InStream).Abort, ErrStreamAborted},
		{"more", (*InStream).Close, ErrStreamAborted},
	} {
		out, in := openAndWrite(t, a, b, 4, "some")
		if n, err := io.CopyN(io.Discard, in, in.Size); err != nil {
			t.Errorf("read %d bytes, %v", n, err)
		}
		natstest.Check(t, c.end(in))
		if c.more != "" {
			ForgetAnnouncedSize(out)
			_, _ = out.Write([]byte(c.more)) // Close says it
		}
		if err := out.Close(); !errors.Is(err, c.want) {
			t.Errorf("Close after %q more: %v, want %v", c.more, err, c.want)
		}
	}
}

// TestStreamWriterProbesAWaitingReader: while a writer waits for its reader, which may take hours, it asks now and then.
func TestStreamWriterProbesAWaitingReader(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := pairOn(t, s.Connect(), s.Connect())
		out, in := openAndWrite(t, a, b, -1, "x")
		closed := natstest.Go(out.Close)
		natstest.Must(io.ReadAll(in))(t)
		before := a.transport.nc.Stats().OutMsgs
		time.Sleep(time.Minute)
		if n := a.transport.nc.Stats().OutMsgs - before; n > 40 {
			t.Errorf("asked %d times in a minute", n)
		}
		natstest.Check(t, in.Close())
		natstest.Check(t, <-closed)
	})
}
