package lease_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func deleteBucket(t *testing.T, nc *nats.Conn) {
	t.Helper()
	natstest.Request(t, nc, "$JS.API.STREAM.DELETE.KV_fab_test_production", nil)
	time.Sleep(time.Millisecond) // the server removes the files in the background
}

// A process waits for the lease of the process that had its PID, and somebody deletes the bucket. The process joins
// in the new bucket, and its first claim there does not cost it its lease.
func TestBucketVanishesWhileAPIDIsAwaited(t *testing.T) {
	for name, others := range map[string]bool{"nobody else": false, "others": true} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			start(t, s, "a").crash()
			if others {
				b := start(t, s, "b")
				defer leave(t, b)
			}
			time.AfterFunc(time.Second, func() { deleteBucket(t, s.Connect()) })
			a := start(t, s, "a")
			defer leave(t, a)
			hold := held(t, a)
			g := natstest.Must(a.Claim("c.e.x").Acquire(within(t, time.Minute), 0))(t)
			if !hold.Valid(0) {
				t.Error("the lease was lost because of a claim")
			}
			release(t, g)
		})
	}
}

func TestBucketVanishesBeforeThePIDIsTaken(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		_, nc := connect(t, s)
		b := opened(t, nc)
		deleteBucket(t, nc)
		a := startIn(t, b, config(t, "a"))
		natstest.Check(t, a.Leave(within(t, time.Second)))
	})
}

func TestCauseSaysLeaseLostOnce(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := start(t, s, "a")
		defer a.crash()
		hold := held(t, a)
		deleteBucket(t, s.Connect())
		<-hold.Context(0).Done()

		cause := context.Cause(hold.Context(0))
		if got := strings.Count(cause.Error(), lease.ErrLost.Error()); got != 1 {
			t.Errorf("the cause %q says %q %d times, want once", cause, lease.ErrLost, got)
		}
	})
}

// fillBucket fills the bucket, until empty is called.
func fillBucket(t *testing.T, nc *nats.Conn) (empty func()) {
	t.Helper()
	put := func(key string, m *nats.Msg) bool {
		m.Subject = "$KV.fab_test_production.d.g." + key
		ack := natstest.Must(nc.RequestMsg(m, time.Second))(t)
		return !strings.Contains(string(ack.Data), `"error"`)
	}
	for size := 256 << 10; size > 0; size /= 2 {
		for i := 0; put(fmt.Sprint(size, "-", i), &nats.Msg{Data: make([]byte, size)}); i++ {
		}
	}
	return func() { put("262144-0", &nats.Msg{Header: nats.Header{"KV-Operation": {"DEL"}}}) }
}

// A lease that runs out names the reason why it was not renewed.
func TestLossSaysWhy(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := start(t, s, "a")
		defer leave(t, a)
		g := acquire(t, a, "c.e.x", 0)
		empty := fillBucket(t, a.nc)
		<-g.Context().Done()
		for st, changed := a.State(); ; st, changed = a.State() {
			if st.Hold != nil {
				<-changed
				continue
			}
			for _, err := range []error{st.Err, context.Cause(g.Context())} {
				if !errors.Is(err, lease.ErrLost) || !strings.Contains(err.Error(), "maximum bytes exceeded") {
					t.Errorf("the lease ended with %q, want ErrLost, and that the bucket is full", err)
				}
			}
			break
		}
		empty()
		held(t, a)
	})
}

// The bucket is full when a holder releases its claim. When there is room again, another session can take it.
func TestReleaseInAFullBucket(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		defer leave(t, b)
		defer leave(t, a)
		g := acquire(t, a, "c.e.x", 0)
		empty := fillBucket(t, a.nc)
		if err := g.Release(within(t, 100*time.Millisecond)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Release = %v, want that it goes on", err)
		}
		empty()
		release(t, acquire(t, b, "c.e.x", 0))
	})
}

// A person removes the claim of a PID, or writes something else over it, while its holder lives. Until the holder has
// stopped, nobody takes what it holds, nor the PID. Afterwards all goes on.
func TestClaimOfAPIDIsRemoved(t *testing.T) {
	for name, w := range map[string]kv.Write{
		"removed": {Key: "c.p.a", Absent: true}, "foreign": {Key: "c.p.a", Value: []byte("x")},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, b := start(t, s, "a"), start(t, s, "b")
			defer leave(t, b)
			defer leave(t, a)
			ga := acquire(t, a, "c.e.x", 0)
			ga.ReleaseWhenLost()
			hold := held(t, a)
			time.AfterFunc(10*time.Second, func() {
				w.GuardRev = hold.Incarnation
				if _, err := b.Bucket().Put(t.Context(), w); err != nil {
					t.Error(err)
				}
			})
			gb := acquire(t, b, "c.e.x", 0)
			if ga.Valid() {
				t.Error("b leads while a does")
			}
			release(t, gb)
			if w.Absent {
				if _, err := a.Held(within(t, time.Minute)); err != nil {
					t.Errorf("a has not taken its PID again: %v", err)
				}
			}
		})
	}
}

// A person has written something else over the claim of a PID. Whoever waits for the end of its incarnation ends it,
// even if it leaves that to the coordinator of the members otherwise: the coordinator knows no such PID.
func TestForeignClaimOfAPID(t *testing.T) {
	for name, wait := range map[string]func(ctx context.Context, b *proc, inc uint64) error{
		"Near": func(ctx context.Context, b *proc, _ uint64) error {
			_, err := b.Claim("c.e.x").AcquireBy(ctx, lease.Policy{WatchesHolder: func() (bool, <-chan struct{}) { return false, nil }})
			return err
		},
		"Free": func(ctx context.Context, b *proc, _ uint64) error {
			_, err := b.Claim("c.e.x").AcquireFree(ctx, 0)
			return err
		},
		"Conclude": func(ctx context.Context, b *proc, inc uint64) error {
			for {
				if over, err := b.PollOver(ctx, "a", inc); over || err != nil {
					return err
				}
				time.Sleep(time.Second)
			}
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, b := start(t, s, "a"), start(t, s, "b")
			defer leave(t, b)
			ga := acquire(t, a, "c.e.x", 0)
			hold := held(t, a)
			w := kv.Write{Key: "c.p.a", Value: []byte("x"), GuardRev: hold.Incarnation}
			natstest.Must(b.Bucket().Put(t.Context(), w))(t)
			natstest.Check(t, wait(within(t, time.Minute), b, hold.Incarnation))
			if ga.Valid() {
				t.Error("a holds its claim after its incarnation was over")
			}
			a.crash()
		})
	}
}

func TestPIDWhoseClaimWasRemoved(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		defer leave(t, b)
		hold := held(t, a)
		a.link.Cut()
		natstest.Must(b.Bucket().Put(t.Context(), kv.Write{Key: "c.p.a", Absent: true, GuardRev: hold.Incarnation}))(t)
		next := start(t, s, "a")
		if hold.Valid(0) {
			t.Error("two processes have the PID")
		}
		leave(t, next)
		a.crash()
	})
}

// The bucket went back in time, and has only an older claim of a PID than that of its last incarnation. The process
// does not come back, and the coordinators of strict groups still learn that its incarnation is over.
func TestClaimOfAPIDIsOlderThanItsIncarnation(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		leave(t, start(t, s, "a"))
		b := start(t, s, "b")
		defer leave(t, b)
		hold := held(t, b)
		lost := hold.Incarnation // of a, in the part that is missing
		for range 60 {
			if over, err := b.PollOver(t.Context(), "a", lost); over || err != nil {
				return
			}
			time.Sleep(time.Second)
		}
		t.Error("a minute later, the incarnation is not over")
	})
}

// The leader has ended long ago, and somebody has written something else over the claim of its PID. Observers see that
// nobody leads, although nobody is there to end its incarnation.
func TestObserveAHolderWithAForeignClaim(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		defer leave(t, b)
		acquire(t, a, "c.e.x", 0)
		hold := held(t, a)
		a.crash()
		natstest.Must(b.Bucket().Put(t.Context(), kv.Write{Key: "c.p.a", Value: []byte("x"), GuardRev: hold.Incarnation}))(t)
		time.Sleep(2 * time.Minute)
		err := b.Observe(within(t, time.Minute), "c.e.x", func(h lease.Holder) bool {
			if h.PID != "" {
				t.Errorf("%+v leads, want nobody", h)
			}
			return false
		})
		natstest.Check(t, err)
	})
}

// replaceBucket deletes the bucket and makes it again, closed. Another process would do the same before it knows
// whether it is alone.
func replaceBucket(t *testing.T, nc *nats.Conn) {
	t.Helper()
	js := natstest.JetStream(t, nc)
	cfg := natstest.Stream(t, js, "KV_fab_test_production").CachedInfo().Config
	deleteBucket(t, nc)
	cfg.FirstSeq = uint64(time.Now().UnixMicro())
	natstest.CreateStream(t, js, cfg)
}

// The bucket is lost, and there is a new one, which is closed. Until it opens, nobody may take what another
// process still believes to hold.
func TestClaimIsNotTakenInABucketThatIsClosed(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		ga := acquire(t, a, "c.e.x", 0)
		ga.ReleaseWhenLost()
		time.Sleep(time.Second)
		replaceBucket(t, b.nc)
		gb := acquire(t, b, "c.e.x", 0)
		if ga.Valid() {
			t.Error("two grants of one claim are valid at once")
		}
		if gb.Token <= ga.Token {
			t.Errorf("token %d after %d", gb.Token, ga.Token)
		}
		gb.Release(within(t, time.Second))
		leave(t, a, b)
	})
}

// The same holds for a PID whose holder is cut off at that moment.
func TestPIDIsNotTakenInABucketThatIsClosed(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := start(t, s, "a"), start(t, s, "b")
		_, nc := connect(t, s)
		bucket := opened(t, nc)
		time.Sleep(time.Second)
		replaceBucket(t, b.nc)
		a.link.Cut()
		hold := stateOf(a)
		second := startIn(t, bucket, config(t, "a"))
		if hold.Valid(0) {
			t.Error("two processes hold one PID")
		}
		a.link.Heal()
		second.Leave(within(t, time.Second))
		a.Leave(within(t, time.Second))
		leave(t, b)
	})
}
