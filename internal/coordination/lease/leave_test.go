package lease_test

import (
	"bytes"
	"context"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// startTapped starts a process on link. write sees all that it sends, before it does.
func startTapped(t *testing.T, s *natstest.Server, link *natstest.Link, pid string, write func([]byte)) *proc {
	t.Helper()
	nc := s.Connect(append(natstest.FastOptions(), nats.InProcessServer(link.Tap(write)), nats.ReconnectBufSize(-1))...)
	return &proc{startIn(t, opened(t, nc), config(t, pid)), link, nc}
}

// When the record is sent that says that the session has left, nothing is valid any more.
func TestLeaveEndsWhatIsHeldBeforeItSaysSo(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {

		var hold *lease.Hold
		said, held := 0, false
		look := func(b []byte) {
			if bytes.Contains(b, []byte(`"state":"left"`)) {
				said, held = said+1, held || hold.Valid(0)
			}
		}
		p := startTapped(t, s, s.Link(), "a", look)
		if hold = stateOf(p); !hold.Valid(0) {
			t.Fatal("the hold is not valid to begin with")
		}
		leave(t, p)
		if said == 0 || held {
			t.Errorf("said %d times that it has left; the hold was valid then: %t", said, held)
		}
	})
}

// A campaign ends while its write is stored but not acknowledged. Nobody acts on the claim, so the session must give
// it back: also if it leaves, because the history takes a claim that was never given back for a job that crashed.
func TestClaimThatLandedUnacknowledgedIsGivenBack(t *testing.T) {
	for name, leaves := range map[string]bool{"the session stays": false, "the session leaves": true} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			link := s.Link()
			var once sync.Once
			a := startTapped(t, s, link, "a", func(b []byte) {
				if bytes.Contains(b, []byte("HPUB $KV.fab_test_production.c.e.x ")) {
					once.Do(link.CutReplies)
				}
			})
			b := start(t, s, "b")
			read := func() lease.ClaimRecord {
				return natstest.Must(lease.ParseClaim(natstest.Must(b.Bucket().Get(t.Context(), "c.e.x"))(t)))(t)
			}
			if _, err := a.Claim("c.e.x").Acquire(within(t, time.Second), 0); err == nil || !read().Held() {
				t.Fatalf("Acquire = %v, and the record is %+v: the test shows nothing", err, read())
			}
			time.AfterFunc(100*time.Millisecond, link.Heal)
			if leaves {
				leave(t, a)
			}
			natstest.Eventually(t, "the claim to be given back", func() bool { return !read().Held() })
			leave(t, a, b)
		})
	}
}

// A campaign that has ended writes nothing, even if the claim is free.
func TestEndedCampaignTakesNothing(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := start(t, s, "a")
		ctx, end := context.WithCancel(t.Context())
		_, err := a.Claim("c.e.x").AcquireBy(ctx, lease.Policy{Delay: func() time.Duration { end(); return 0 }})
		time.Sleep(time.Second)
		if e := natstest.Must(a.Bucket().Get(t.Context(), "c.e.x"))(t); err != context.Canceled || e.Rev != 0 {
			t.Errorf("AcquireBy = %v, and the record is %s; want the end of the context, and no record", err, e.Value)
		}
		leave(t, a)
	})
}

// TestLeaveWithoutADeadlineEnds: Leave does not wait for a link that is cut, or for a claim that cannot be
// given back over that link. It does not matter whether the lease runs out first.
func TestLeaveWithoutADeadlineEnds(t *testing.T) {
	for name, test := range map[string]struct {
		grants int
		away   time.Duration
	}{
		"nothing held":           {},
		"a grant":                {grants: 1},
		"two grants":             {grants: 2},
		"a grant, lease lapsing": {grants: 1, away: ttl - time.Second},
		"a grant, lease lapsed":  {grants: 1, away: 2 * ttl},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, b := start(t, s, "a"), start(t, s, "b")
			for i := range test.grants {
				g := acquire(t, a, "c.e.x"+string(rune('0'+i)), time.Second)
				g.ReleaseWhenLost()
				go func() {
					<-g.Context().Done()
					g.Release(context.WithoutCancel(t.Context())) // nobody reads its outcome
				}()
			}
			a.link.Cut()
			time.Sleep(test.away)
			left := natstest.Go(func() error { return a.Leave(context.WithoutCancel(t.Context())) })
			if err := natstest.AwaitWithin(t, 3*ttl, "Leave to return", left); err == nil {
				t.Error("Leave over a cut link succeeded")
			}
			a.nc.Close()
			if g, err := b.Claim("c.e.x0").Acquire(within(t, time.Minute), 0); err != nil {
				t.Errorf("what was not given back: %v", err)
			} else {
				g.Release(within(t, time.Second))
			}
			leave(t, b)
		})
	}
}

// TestReleaseLongAfterLeaveBegan: work that ends more than a lease after Leave began still hands its claim
// over to the process that it names.
func TestReleaseLongAfterLeaveBegan(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := start(t, s, "a")
		g := acquire(t, a, "c.e.x", 0)
		exit := a.Enter()
		left := natstest.Go(func() error { return a.Leave(within(t, time.Minute)) })
		time.Sleep(2 * ttl)
		if err := g.Release(within(t, time.Second)); err != nil {
			t.Errorf("Release %v after Leave began: %v", 2*ttl, err)
		}
		exit()
		if err := <-left; err != nil {
			t.Errorf("Leave: %v", err)
		}
	})
}
