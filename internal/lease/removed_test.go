package lease_test

import (
	"context"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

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
			_, err := b.Claim("c.e.x").AcquireBy(ctx, lease.Policy{Near: func() (bool, <-chan struct{}) { return false, nil }})
			return err
		},
		"Free": func(ctx context.Context, b *proc, _ uint64) error {
			_, err := b.Claim("c.e.x").AcquireFree(ctx, 0)
			return err
		},
		"Conclude": func(ctx context.Context, b *proc, inc uint64) error {
			for {
				if over, err := b.Conclude(ctx, "a", inc); over || err != nil {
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
			if over, err := b.Conclude(t.Context(), "a", lost); over || err != nil {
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
