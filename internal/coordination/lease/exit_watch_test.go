package lease_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A fakeKernel reports the end of one process to those that have seen it alive.
type fakeKernel struct {
	mu      sync.Mutex // guards the fields below
	ended   bool
	end     chan struct{} // closed then
	watches int
}

var errNotAlive = errors.New("the process was not seen alive")

func (k *fakeKernel) kill() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.ended {
		k.ended = true
		close(k.end)
	}
}

func (k *fakeKernel) awaitExit(ctx context.Context, _ string) error {
	k.mu.Lock()
	k.watches++
	ended := k.ended
	k.mu.Unlock()
	if ended {
		return errNotAlive
	}
	select {
	case <-k.end:
		return nil
	case <-ctx.Done():
		k.kill() // in this moment, of all
		return context.Cause(ctx)
	}
}

// A candidate keeps watching the holder's process when its own place in the queue changes. If it restarted the watch, the
// process could exit in between.
func TestExitWatchSurvivesQueueChange(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		kernel := &fakeKernel{end: make(chan struct{})}
		b.AwaitExitBy(kernel.awaitExit)
		acquire(t, a, "c.e.x", 0)
		var mu sync.Mutex // guards again
		again := make(chan struct{})
		next := natstest.Go(func() error {
			_, err := b.Claim("c.e.x").AcquireBy(t.Context(), lease.Policy{WatchExit: true, WatchesHolder: func() (bool, <-chan struct{}) {
				mu.Lock()
				defer mu.Unlock()
				return true, again
			}})
			return err
		})
		synctest.Wait()
		for range 3 {
			mu.Lock()
			old := again
			again = make(chan struct{})
			mu.Unlock()
			close(old)
			synctest.Wait()
		}
		a.crash()
		began := time.Now()
		kernel.kill()
		natstest.Check(t, <-next)
		if took := time.Since(began); took > 500*time.Millisecond {
			t.Errorf("taken %v after the process ended, and that was seen", took)
		}
		if kernel.watches != 1 {
			t.Errorf("%d watches of one process, want 1", kernel.watches)
		}
		leave(t, b)
	})
}

// The holder resigns, leaves and exits, while a candidate that watches it lets others come first.
func TestExitWatchKeepsAnOrderlyEnd(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		defer leave(t, b)
		kernel := &fakeKernel{end: make(chan struct{})}
		b.AwaitExitBy(kernel.awaitExit)
		g := acquire(t, a, "c.e.x", 0)
		policy := lease.Policy{WatchExit: true, Delay: func() time.Duration { return time.Second }}
		next := natstest.Go(func() error {
			_, err := b.Claim("c.e.x").AcquireBy(t.Context(), policy)
			return err
		})
		synctest.Wait()

		release(t, g)
		leave(t, a)
		kernel.kill()
		natstest.Check(t, <-next)

		claim := natstest.Must(b.Bucket().Get(t.Context(), bucketkey.PIDClaim("a")))(t)
		if r := natstest.Must(lease.ParsePID(claim))(t); !r.Left() {
			t.Errorf("the claim of the PID has the state %q, want left", r.State)
		}
	})
}

// TestExitWatchSparesNextIncarnation: a witness that is cut off for a while, between seeing the
// process end and saying so, does not end the next incarnation of the PID, which began
// meanwhile.
func TestExitWatchSparesNextIncarnation(t *testing.T) {
	natstest.Slow(t)
	for name, cut := range map[string]func(*natstest.Link){"asks late": (*natstest.Link).Cut, "hears late": (*natstest.Link).CutReplies} {
		for late := 50 * time.Millisecond; late < 2*time.Second; late += 200 * time.Millisecond {
			natstest.RunBubble(t, name+" "+late.String(), func(t *testing.T, s *natstest.Server) { lateExitWatch(t, s, cut, late, false) })
		}
	}
	for late := 50 * time.Millisecond; late < ttl/4; late += 100 * time.Millisecond { // before it is renewed
		natstest.RunBubble(t, "the session is removed "+late.String(), func(t *testing.T, s *natstest.Server) {
			lateExitWatch(t, s, (*natstest.Link).Cut, late, true)
		})
	}
}

func lateExitWatch(t *testing.T, s *natstest.Server, cut func(*natstest.Link), late time.Duration, remove bool) {
	a, b, c := start(t, s, "a"), start(t, s, "b"), start(t, s, "c")
	acquire(t, a, "c.e.x", 0)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	kernels := []*fakeKernel{{end: make(chan struct{})}, {end: make(chan struct{})}}
	for i, p := range []*proc{b, c} {
		p.AwaitExitBy(kernels[i].awaitExit)
		wg.Go(func() { p.Claim("c.e.x").AcquireBy(ctx, lease.Policy{WatchExit: true}) })
	}
	synctest.Wait()
	a.crash()
	cut(b.link)
	kernels[0].kill()
	synctest.Wait()
	kernels[1].kill() // the other one says so at once
	again := start(t, s, "a")
	first, _ := again.State()
	time.Sleep(late)
	if remove { // by an operator, or by a server whose clock is wrong; the next renewal restores it
		natstest.Remove(t, c.nc, "$KV.fab_test_production.s.a")
	}
	b.link.Heal()
	time.Sleep(2 * ttl)
	if st, _ := again.State(); st.Hold == nil || st.Hold.Incarnation != first.Hold.Incarnation {
		t.Errorf("incarnation %d was ended by who saw the process of the one before end", first.Hold.Incarnation)
	}
	cancel()
	wg.Wait()
	leave(t, again, b, c)
}

// A PID is taken at once if its process has certainly exited, the server does not know it, and it no longer renews. Otherwise
// its lease decides.
func TestTakePIDOfExitedProcess(t *testing.T) {
	for _, tt := range []struct {
		name          string
		ended, absent bool
		lives         bool
		later         bool // the server has forgotten the session
	}{
		{name: "ended", ended: true, absent: true},
		{name: "ended long ago", ended: true, absent: true, later: true},
		{name: "unknown", absent: true},
		{name: "unknown, long ago", absent: true, later: true},
		{name: "known to the server", ended: true},
		{name: "lives", absent: true, lives: true},
		{name: "lives on a clone", ended: true, lives: true},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			a := start(t, s, "a")
			first, _ := a.State()
			if tt.lives {
				defer leave(t, a)
			} else {
				a.crash()
			}
			if tt.later {
				time.Sleep(2 * time.Minute)
			}
			_, nc := connect(t, s)
			b, ctx := opened(t, nc), within(t, time.Minute)
			began := time.Now()
			next, err := lease.Start(ctx, b, lease.Config{
				PID: "a", Lease: ttl, Logger: simLogger("a"),
				Absent: func() bool { return tt.absent }, Ended: func(lease.PIDRecord) bool { return tt.ended },
			})
			took := time.Since(began)
			if _, held := errors.AsType[*lease.HeldError](err); held != tt.lives {
				t.Fatalf("Start = %v", err)
			}
			if st, _ := a.State(); tt.lives {
				if st.Hold != first.Hold {
					t.Error("the process that lives has lost its PID")
				}
				return
			}
			defer next.Leave(ctx)
			if quick := took < 100*time.Millisecond; quick != (tt.ended && tt.absent) {
				t.Errorf("the PID was taken after %v", took)
			}
		})
	}
}
