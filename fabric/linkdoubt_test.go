package fabric

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// silentBucket are peers of which nobody is in the view, and whose records cannot be read.
type silentBucket struct{ testPeers }

func (silentBucket) gone(ctx context.Context, _ PID) bool { <-ctx.Done(); return false }

// While the bucket does not answer, a node with links to many processes that are away still looks after its
// other links: an idle stream does not stall.
func TestStreamBesideLostLinks(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := startNode(t, s.Connect(), "a", nil, func(c *courierConfig) { c.peers = silentBucket{c.peers.(testPeers)} })
		b := startNode(t, s.Connect(), "b", nil, nil)
		ctx := natstest.Within(t, 10*time.Minute)
		out, in := begun(t, a, b, -1, "x")
		for i := range 40 {
			mustReliable(t, ctx, a, PID(fmt.Sprint("away-", i)), nil)
		}
		time.AfterFunc(5*time.Minute, func() { _ = out.Close() }) // its error is that of the reader
		if data, err := io.ReadAll(in); err != nil || string(data) != "x" {
			t.Errorf("read %q, %v", data, err)
		}
		_ = in.Close()
	})
}

// TestLinkDenied: if the server does not let a node publish to another, the writer of a stream and the sender of a
// message of mode Reliable learn it, and do not wait for ever.
func TestLinkDenied(t *testing.T) {
	s := startSecured(t, []string{"fab.c1.test.u.b.a", "fab.c1.test.s.>"}, "a", "b")
	v := viewWith("a", "b")
	a := startAs(t, s, "a", v)
	startAs(t, s, "b", v)
	ctx := deadline(t)
	out := mustOpen(t, ctx, a, "b", "x", -1)
	_, err := out.Write([]byte("x"))
	if err = errors.Join(err, out.Close()); !errors.Is(err, ErrPermission) {
		t.Errorf("the stream ends with %v, want ErrPermission", err)
	}
	if err := errors.Join(reliable(ctx, a, "b", nil), a.Flush(ctx)); !errors.Is(err, ErrPermission) {
		t.Errorf("the message ends with %v, want ErrPermission", err)
	}
}

// TestReliableBeforeView: a link that began before its receiver was in the view ends with that receiver, too. The next
// process of the same PID gets the next message.
func TestReliableBeforeView(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var life atomic.Uint64 // of b, as a sees it
		a := startNode(t, s.Connect(), "a", nil, func(c *courierConfig) {
			c.peers = testPeers{view: c.peers.(testPeers).view, pid: "a", life: func(PID) uint64 { return life.Load() }}
		})
		ctx := deadline(t)
		for n := range uint64(3) {
			b := startNode(t, s.Connect(), "b", nil, nil)
			if n > 0 { // the first b is in the view later
				life.Store(n + 1)
			}
			if err := errors.Join(reliable(ctx, a, "b", nil), a.Flush(ctx)); err != nil {
				t.Errorf("the message to process %d: %v", n+1, err)
			}
			if m, err := b.Receive(ctx); err != nil || m.ID != n+1 {
				t.Errorf("process %d received %+v, %v", n+1, m, err)
			}
			life.Store(n + 1)
			time.Sleep(6 * time.Second) // in fake time
			b.courier.close()
		}
	})
}
