package fabric_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// longLease keeps a member in the view while its link is cut.
func longLease(c *fabric.Config) { c.Lease = 5 * time.Minute }

// openStreamPair opens a stream from a to b, on which "some" has come.
func openStreamPair(t *testing.T, ctx context.Context, a, b *fabric.Node) (*fabric.OutStream, *fabric.InStream) {
	t.Helper()
	out := mustOpen(t, ctx, a, b.PID(), "x", -1)
	natstest.Must(out.Write([]byte("some")))(t)
	in := natstest.Must(b.AcceptStream(within(t, time.Minute)))(t)
	buf := make([]byte, 4)
	if _, err := io.ReadFull(in, buf); err != nil || string(buf) != "some" {
		t.Fatalf("read %q, %v", buf, err)
	}
	return out, in
}

// wantNoStream checks that n accepts none.
func wantNoStream(t *testing.T, n *fabric.Node) {
	t.Helper()
	if in, err := n.AcceptStream(within(t, 2*time.Second)); err == nil {
		data, err := io.ReadAll(in)
		t.Errorf("stream %q is accepted once more, with %q, %v", in.Name, data, err)
	}
}

// readToEnd is what is left to be read, and how that ended; nil after a minute.
func readToEnd(in *fabric.InStream) (n int, err error) {
	type result struct {
		n   int64
		err error
	}
	done := natstest.Go(func() result {
		n, err := io.Copy(io.Discard, in)
		if err == nil {
			err = io.EOF
		}
		return result{n, err}
	})
	select {
	case r := <-done:
		return int(r.n), r.err
	case <-time.After(time.Minute):
		_ = in.Close()
		r := <-done
		return int(r.n), nil
	}
}

// writerAndReader joins a, over a link that can be cut, and b.
func writerAndReader(t *testing.T, s *natstest.Server) (a *fabric.Node, la *natstest.Link, b *fabric.Node) {
	t.Helper()
	b = join(t, s, "b", longLease)
	a, la = joinLink(t, s, "a", longLease)
	await(t, a, "a", "b")
	return a, la, b
}

// TestStreamIsNotReopenedAfterClose: a stream that was read to its end, and closed, does not begin again
// because its writer has not heard of it.
func TestStreamIsNotReopenedAfterClose(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la, b := writerAndReader(t, s)
		ctx := within(t, 10*time.Minute)
		la.CutReplies()
		closed := natstest.Go(func() error {
			out, err := a.OpenStream(ctx, "b", "x", -1)
			if err == nil {
				_, err = out.Write([]byte("some"))
				err = errors.Join(err, out.Close())
			}
			return err
		})
		in := natstest.Must(b.AcceptStream(ctx))(t)
		if data, err := io.ReadAll(in); err != nil || string(data) != "some" {
			t.Errorf("read %q, %v", data, err)
		}
		natstest.Check(t, in.Close())
		wantNoStream(t, b)
		la.Heal()
		natstest.Check(t, <-closed)
		wantNoStream(t, b)
	})
}

// TestStreamIsNotReopenedAfterEarlyClose: so does one that its reader closed before its end, and its
// writer learns that.
func TestStreamIsNotReopenedAfterEarlyClose(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la, b := writerAndReader(t, s)
		la.CutReplies()
		out, in := openStreamPair(t, within(t, 10*time.Minute), a, b)
		natstest.Check(t, in.Close())
		wantNoStream(t, b)
		la.Heal()
		if err := out.Close(); !errors.Is(err, fabric.ErrStreamAborted) {
			t.Errorf("Close: %v, want ErrStreamAborted", err)
		}
		wantNoStream(t, b)
	})
}

// TestStreamAbortIsAcknowledgedAfterClose: that a stream was aborted is acknowledged although its reader
// has closed it.
func TestStreamAbortIsAcknowledgedAfterClose(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la, b := writerAndReader(t, s)
		out, in := openStreamPair(t, within(t, 10*time.Minute), a, b)
		la.CutReplies()
		aborted := natstest.Go(out.Abort)
		if _, err := readToEnd(in); !errors.Is(err, fabric.ErrStreamAborted) {
			t.Errorf("Read: %v, want ErrStreamAborted", err)
		}
		natstest.Check(t, in.Close())
		time.Sleep(time.Second)
		la.Heal()
		natstest.Check(t, <-aborted)
	})
}

// TestStreamWriterReplaced: a reader learns that its writer has gone, although another
// process has the PID.
func TestStreamWriterReplaced(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		brief := leaseOf(time.Second)
		b := join(t, s, "b", brief)
		a, la := joinLink(t, s, "a", brief)
		await(t, b, "a", "b")
		_, in := openStreamPair(t, t.Context(), a, b)
		la.Sever()
		await(t, b, "b")
		join(t, s, "a", brief)
		await(t, b, "a", "b")
		if _, err := readToEnd(in); !errors.Is(err, fabric.ErrStreamAborted) || !errors.Is(err, fabric.ErrStreamStalled) {
			t.Errorf("Read: %v, want ErrStreamAborted and ErrStreamStalled", err)
		}
		wantNoStream(t, b)
	})
}

// TestStreamStalled disconnects a writer for longer than a stream is kept. The reader must learn that the
// stream has stalled, and the writer that it was abandoned. The stream must not restart.
func TestStreamStalled(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la, b := writerAndReader(t, s)
		la.CutReplies()
		out, in := openStreamPair(t, within(t, 10*time.Minute), a, b)
		la.Cut()
		began := time.Now()
		_, err := readToEnd(in)
		if took := time.Since(began); !errors.Is(err, fabric.ErrStreamStalled) || took > 40*time.Second {
			t.Errorf("Read: %v after %v, want ErrStreamStalled after 30 to 40 s", err, took)
		}
		la.Heal()
		if err := out.Close(); !errors.Is(err, fabric.ErrStreamAborted) {
			t.Errorf("Close: %v, want ErrStreamAborted", err)
		}
		wantNoStream(t, b)
	})
}

// TestStreamSurvivesIdleTimeAndShortOutages: a stream outlives an outage that is brief, a writer that has nothing
// to write and a reader that does not read, however long.
func TestStreamSurvivesIdleTimeAndShortOutages(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, la, b := writerAndReader(t, s)
		out, in := openStreamPair(t, within(t, time.Hour), a, b)
		la.Cut()
		time.Sleep(20 * time.Second)
		la.Heal()
		time.Sleep(2 * time.Minute)
		s.Stop()
		time.Sleep(time.Minute)
		s.Start()
		time.Sleep(time.Minute)
		const size = 16 << 20
		closed := natstest.Go(func() error {
			_, err := out.Write(make([]byte, size))
			return errors.Join(err, out.Close())
		})
		time.Sleep(2 * time.Minute)
		if n, err := readToEnd(in); n != size || err != io.EOF {
			t.Errorf("read %d bytes, %v, want %d", n, err, size)
		}
		time.Sleep(2 * time.Minute) // what it does with them may take as long
		natstest.Check(t, in.Close())
		natstest.Check(t, <-closed)
	})
}

// TestStreamCanceled: a stream whose context has ended is not taken for a complete one,
// however full its window is.
func TestStreamCanceled(t *testing.T) {
	natstest.Medium(t)
	for name, write := range map[string]func(*fabric.OutStream) error{
		"window has no room for bytes": func(out *fabric.OutStream) error {
			_, err := out.Write(make([]byte, 64<<20))
			return err
		},
		"window has no room for parts": func(out *fabric.OutStream) error {
			for {
				if _, err := out.Write([]byte("x")); err != nil {
					return err
				}
			}
		},
		"window has room": func(out *fabric.OutStream) error {
			if _, err := out.Write([]byte("x")); err != nil {
				return err
			}
			time.Sleep(2 * time.Second)
			_, err := out.Write([]byte("x"))
			return err
		},
		"nothing failed": func(*fabric.OutStream) error {
			time.Sleep(2 * time.Second)
			return context.Canceled
		},
	} {
		for end, f := range map[string]func(*fabric.OutStream) error{
			"Close": (*fabric.OutStream).Close, "Abort": (*fabric.OutStream).Abort,
		} {
			natstest.RunBubble(t, name+", "+end, func(t *testing.T, s *natstest.Server) {
				a, _, b := joinTwo(t, s)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				out, in := openStreamPair(t, ctx, a, b)
				time.AfterFunc(time.Second, cancel)
				if err := write(out); !errors.Is(err, context.Canceled) {
					t.Errorf("Write: %v", err)
				}
				if err := f(out); !errors.Is(err, context.Canceled) {
					t.Errorf("%s: %v", end, err)
				}
				if _, err := readToEnd(in); !errors.Is(err, fabric.ErrStreamAborted) {
					t.Errorf("Read: %v, want ErrStreamAborted", err)
				}
				wantNoStream(t, b)
			})
		}
	}
}

// TestStreamCanceledUnread: what was accepted can be read before the error, however late.
func TestStreamCanceledUnread(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		ctx := within(t, time.Second)
		out, in := openStreamPair(t, ctx, a, b)
		n, err := 0, error(nil)
		for ; err == nil; n++ {
			_, err = out.Write(bytes.Repeat([]byte("x"), 10))
		}
		_ = out.Close()
		time.Sleep(2 * time.Minute)
		if got, err := readToEnd(in); got != 10*(n-1) || err == nil || err == io.EOF {
			t.Errorf("read %d bytes of %d, %v", got, 10*(n-1), err)
		}
	})
}

// TestStreamEndsWithItsContext: the reader of a stream whose context has ended learns that at once,
// and nobody waits for the stream, although its writer forgot to close it.
func TestStreamEndsWithItsContext(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := writerAndReader(t, s)
		ctx, cancel := context.WithCancel(t.Context())
		_, in := openStreamPair(t, ctx, a, b)
		cancel()
		began := time.Now()
		if _, err := readToEnd(in); !errors.Is(err, fabric.ErrStreamAborted) || time.Since(began) > time.Second {
			t.Errorf("Read: %v after %v, want ErrStreamAborted", err, time.Since(began))
		}
		natstest.Check(t, in.Close())
		natstest.Check(t, errors.Join(a.Drain(within(t, time.Minute)), b.Drain(within(t, time.Minute))))
	})
}

func TestShortStreamFailsAtBothEnds(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, join func(fabric.Config) *fabric.Node) {
		a, b := join(fabric.Config{PID: "a"}), join(fabric.Config{PID: "b"})
		await(t, a, "a", "b")

		for name, writerChecks := range map[string]bool{"the writer notices": true, "only the reader notices": false} {
			out := mustOpen(t, t.Context(), a, "b", "x", 10)
			natstest.Must(out.Write([]byte("four")))(t)
			in := natstest.Must(b.AcceptStream(within(t, time.Minute)))(t)
			if !writerChecks {
				fabric.ForgetAnnouncedSize(out)
			}
			closed := natstest.Go(out.Close)

			got, err := io.ReadAll(in)
			if string(got) != "four" || !errors.Is(err, fabric.ErrStreamAborted) {
				t.Errorf("%s: read %q, %v, want what was written and ErrStreamAborted", name, got, err)
			}
			if !writerChecks { // otherwise Close must not depend on the reader
				in.Close()
			}
			if err := natstest.AwaitWithin(t, 10*time.Second, "Close", closed); !errors.Is(err, fabric.ErrStreamAborted) {
				t.Errorf("%s: Close = %v, want ErrStreamAborted", name, err)
			}
			in.Close()
		}
	})
}

func TestLongStreamFailsAtBothEnds(t *testing.T) {
	readers := map[string]func(*fabric.InStream) ([]byte, error){
		"to the end": func(in *fabric.InStream) ([]byte, error) { return io.ReadAll(in) },
		"by size":    func(in *fabric.InStream) ([]byte, error) { return io.ReadAll(io.LimitReader(in, in.Size)) },
	}
	onOneAndThreeServers(t, func(t *testing.T, join func(fabric.Config) *fabric.Node) {
		a, b := join(fabric.Config{PID: "a"}), join(fabric.Config{PID: "b"})
		await(t, a, "a", "b")

		for reader, read := range readers {
			for name, writerChecks := range map[string]bool{"the writer notices": true, "only the reader notices": false} {
				out := mustOpen(t, t.Context(), a, "b", "x", 4)
				in := natstest.Must(b.AcceptStream(within(t, time.Minute)))(t)
				if !writerChecks {
					fabric.ForgetAnnouncedSize(out)
				}
				natstest.Must(out.Write([]byte("so")))(t)
				if _, err := out.Write([]byte("me more")); writerChecks && !errors.Is(err, fabric.ErrStreamAborted) {
					t.Errorf("%s, %s: Write = %v, want ErrStreamAborted", reader, name, err)
				}
				time.Sleep(time.Second)

				// A read that waits for the end of the stream must fail, and not hang.
				defer time.AfterFunc(10*time.Second, func() { in.Close() }).Stop()
				if got, err := read(in); !errors.Is(err, fabric.ErrStreamAborted) {
					t.Errorf("%s, %s: read %q, %v, want ErrStreamAborted", reader, name, got, err)
				}
				in.Close()
				if err := out.Close(); !errors.Is(err, fabric.ErrStreamAborted) {
					t.Errorf("%s, %s: Close = %v, want ErrStreamAborted", reader, name, err)
				}
			}
		}
	})
}

// The reader has got all announced bytes before any further one arrives, and closes afterwards.
func TestLongStreamFailsAtItsWriterAfterAReadBySize(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		out := mustOpen(t, t.Context(), a, "b", "x", 4)
		fabric.ForgetAnnouncedSize(out)
		natstest.Must(out.Write([]byte("some")))(t)
		in := natstest.Must(b.AcceptStream(within(t, time.Minute)))(t)
		natstest.Must(io.CopyN(io.Discard, in, in.Size))(t)

		natstest.Must(out.Write([]byte("more")))(t)
		time.Sleep(time.Second)
		in.Close()

		if err := out.Close(); !errors.Is(err, fabric.ErrStreamAborted) {
			t.Errorf("Close = %v, want ErrStreamAborted", err)
		}
	})
}
