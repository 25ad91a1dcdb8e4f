package publish

import (
	"errors"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"
	"unsafe"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/messaging/call"
	"github.com/natsfabric/natsfabric/internal/protocol/window"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

var now = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// newTestPublisher returns a publisher without a connection. It queues everything, and returns what failed.
func newTestPublisher(t *testing.T) (*Publisher, *[]Failure) {
	var failed []Failure
	pub := New(t.Context(), Config{
		Subjects: wire.NewSubjects("c1", "test", "a"), PID: "a", Nonce: "012345", OfflineMessages: 3, OfflineBytes: 1000,
		Calls: call.NewTable(), Logger: slog.New(slog.DiscardHandler),
		OnFailure: func(f Failure) { failed = append(failed, f) },
	})
	pub.Hold()
	return pub, &failed
}

func newTestLink(t *testing.T) *Link {
	pub, _ := newTestPublisher(t)
	return mustLink(t, pub, "b")
}

func mustLink(t *testing.T, pub *Publisher, pid string) *Link {
	t.Helper()
	l, err := pub.NewLink(must(t, pub, pid), 1)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func must(t *testing.T, pub *Publisher, pid string) *Dest {
	t.Helper()
	d, err := pub.To(pid)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// post sends messages with these ids on l.
func post(t *testing.T, l *Link, ids ...uint64) {
	t.Helper()
	for _, id := range ids {
		if err := l.Send(t.Context(), &Outgoing{Kind: wire.KindSend, ID: id, Data: []byte("x")}); err != nil {
			t.Fatal(err)
		}
	}
}

// TestLinkFails: what is not acknowledged when a link ends is told, in order, and nothing else.
func TestLinkFails(t *testing.T) {
	pub, failed := newTestPublisher(t)
	l := mustLink(t, pub, "b")
	tell := pub.cfg.OnFailure
	pub.cfg.OnFailure = func(f Failure) {
		if tell(f); !slices.Contains(pub.Links(), l) {
			t.Errorf("a Flush that begins now misses that message %d has failed", f.ID)
		}
	}
	post(t, l, 1, 2)
	pub.queue.takeAll() // as if Run had published them
	for _, p := range l.unacked {
		p.seal()
	}
	post(t, l, 3, 4)
	l.handleAck(window.State{Acked: 1, Grant: wire.FirstGrant}, "", now)
	l.Fail(errdefs.ErrUnknownOutcome)
	l.Fail(errdefs.ErrClosed)
	var ids []uint64
	for _, f := range *failed {
		ids = append(ids, f.ID)
		if f.To != "b" || f.Kind != wire.KindSend || !errors.Is(f.Err, errdefs.ErrUnknownOutcome) {
			t.Errorf("told %+v", f)
		}
	}
	if !slices.Equal(ids, []uint64{2, 3, 4}) {
		t.Errorf("told of the messages %v, want 2, 3 and 4", ids)
	}
	if err := l.AwaitAcked(t.Context()); err != nil {
		t.Errorf("a link that failed is waited for: %v", err)
	}
	if pub.BusyLink(l.dest) != nil || len(pub.Links()) > 0 {
		t.Error("a link that failed is still there")
	}
	if again := mustLink(t, pub, "b"); again == l {
		t.Error("the next message goes on the link that failed")
	}
}

// TestLinkInUse: a goroutine that waits for a link, whose user may be waiting for the connection, keeps nobody else
// from their links: the dispatcher would not let the connection be read, nor given up.
func TestLinkInUse(t *testing.T) {
	pub, _ := newTestPublisher(t)
	l, d := mustLink(t, pub, "b"), must(t, pub, "b")
	l.mu.Lock()
	begun, found := make(chan struct{}), make(chan *Link)
	go func() {
		close(begun)
		found <- pub.Link(d, 1)
	}()
	<-begun
	for range 20 { // the goroutine comes to the lock at some time
		free := make(chan struct{})
		go func() { pub.Links(); close(free) }()
		select {
		case <-free:
		case <-time.After(5 * time.Second):
			t.Fatal("all links wait for one")
		}
		time.Sleep(time.Millisecond)
	}
	l.mu.Unlock()
	if got := <-found; got != l {
		t.Errorf("found %p, want %p", got, l)
	}
}

// TestLinkRetires: a link that nobody uses is forgotten before its receiver forgets it, and at once when another
// process has the PID. One that waits for something is not.
func TestLinkRetires(t *testing.T) {
	pub, _ := newTestPublisher(t)
	l, d := mustLink(t, pub, "b"), must(t, pub, "b")
	if pub.Link(d, 1) != l || pub.Link(d, 0) != l {
		t.Error("the link is not used again")
	}
	if pub.Link(d, 2) != nil {
		t.Error("the link of a process that is over is used")
	}
	l = mustLink(t, pub, "b")
	post(t, l, 1)
	l.TrustUntil(make(chan struct{}))
	if pub.Link(d, 1) != l || pub.BusyLink(d) != l {
		t.Error("a link with a message in flight was replaced")
	}
	l.handleAck(window.State{Acked: 1, Grant: wire.FirstGrant}, "", now)
	if pub.BusyLink(d) != nil {
		t.Error("a link is busy when everything is acknowledged: nobody looks whether another process has the PID")
	}
	for _, after := range []time.Duration{time.Minute, wire.LinkIdleTimeout} {
		waits, suspect, _ := l.Tick(now.Add(after), 1)
		if waits || suspect {
			t.Errorf("after %v: waits %v, doubtful %v", after, waits, suspect)
		}
		if kept := len(pub.Links()) == 1 && len(pub.links.byDest) == 1; kept != (after < wire.LinkIdleTimeout) {
			t.Errorf("after %v: kept %v", after, kept)
		}
	}
}

// TestIdleStreamSleeps checks that the node ticks a stream with nothing in flight only rarely, and that the
// stream still shows its reader that the writer is alive.
func TestIdleStreamSleeps(t *testing.T) {
	pub, _ := newTestPublisher(t)
	l, err := pub.OpenStream("b", []byte{0}, 1)
	if err != nil {
		t.Fatal(err)
	}
	if err := l.Write(t.Context(), &wire.Item{Kind: wire.KindPart, More: true, HasCRC: true, Data: []byte("x")}); err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	if waits, _, _ := l.Tick(now, 1); !waits {
		t.Error("the stream does not wait for an acknowledgement")
	}
	l.handleAck(window.State{Acked: 1, Grant: wire.FirstGrant}, "", now)
	for range 3 {
		asked := l.probesSent
		now = now.Add(streamKeepaliveInterval)
		if waits, _, _ := l.Tick(now, 1); waits || l.probesSent != asked+1 {
			t.Errorf("waits %v, and has asked %d times, want no wait, and a probe each %v", waits, l.probesSent-asked, streamKeepaliveInterval)
		}
	}
}

// suspended returns what time.Now would return instead of t if the machine had been suspended for whole seconds: the
// wall clock has gone on, and the monotonic clock has not.
func suspended(t *testing.T, now time.Time, seconds int) time.Time {
	t.Helper()
	woken := now
	*(*uint64)(unsafe.Pointer(&woken)) += uint64(seconds) << 30 // time.Time begins with the wall clock, in s and ns
	if d := time.Duration(seconds) * time.Second; woken.Sub(now) != 0 || woken.Round(0).Sub(now.Round(0)) != d {
		t.Fatalf("%v is not %v after %v on the wall clock alone", woken, d, now)
	}
	return woken
}

// TestLinkAfterSuspension checks that the first message after the sender's machine was suspended uses a new
// link, because the receiver forgets an unused one. A link with messages in flight is kept, because they
// may have arrived.
func TestLinkAfterSuspension(t *testing.T) {
	for _, test := range []struct {
		seconds   int
		busy, new bool
	}{
		{seconds: 60},
		{seconds: 660, new: true},
		{seconds: 660, busy: true},
	} {
		l := newTestLink(t)
		post(t, l, 1)
		now := time.Now()
		l.handleAck(window.State{Acked: 1, Grant: wire.FirstGrant}, "", now)
		if test.busy {
			post(t, l, 2)
		}
		woken := suspended(t, now, test.seconds)
		if got := l.retireIfStale(1, func() time.Time { return woken }); got != test.new {
			t.Errorf("%+v: another link takes its place: %v", test, got)
		}
	}
}

// The buffer of a large message may be released when a part is acknowledged, before Run has noted that it has published the
// part. The race detector shows whether the two conflict.
func TestBufferReleasedDuringPublish(t *testing.T) {
	l := newTestLink(t)
	var x borrowedBuf
	part := wire.Item{Kind: wire.KindPart, More: true, HasCRC: true, Data: make([]byte, wire.MaxPart)}
	p := newLinkPacket(l, l.win.AssignSeq(part.Size()), &part, &sendOptions{borrowed: &x})
	p.refs.Add(1) // Run's
	l.unacked = append(l.unacked, p)
	l.handleAck(window.State{Acked: 1}, "", now)
	if n := p.refs.Load(); n != 1 {
		t.Fatalf("%d use it, want Run only", n)
	}
	var wg sync.WaitGroup
	wg.Go(p.release)
	x.release(l)
	wg.Wait()
}
