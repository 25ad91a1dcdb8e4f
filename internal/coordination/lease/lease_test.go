package lease_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const ttl = 5 * time.Second

var within = natstest.Within

// A proc is a process of the test: a connection that can be cut, and a session.
type proc struct {
	*lease.Session
	link *natstest.Link
	nc   *nats.Conn
}

func connect(t *testing.T, s *natstest.Server) (*natstest.Link, *nats.Conn) {
	t.Helper()
	link := s.Link()
	return link, s.Connect(append(link.Options(), nats.ReconnectBufSize(-1))...)
}

func bucket(t *testing.T, nc *nats.Conn) *kv.Bucket {
	return kv.New(nc, kv.Config{
		Name: "fab_test_production", Feed: "fab.test.production.kv", Replicas: 1, Lease: ttl, Bytes: 1 << 20,
		Alone:  func(context.Context) (bool, error) { return true, nil },
		Logger: slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelDebug})),
	})
}

func opened(t *testing.T, nc *nats.Conn) *kv.Bucket {
	t.Helper()
	b := bucket(t, nc)
	natstest.Check(t, b.Open(within(t, time.Minute)))
	return b
}

func config(t *testing.T, pid string) lease.Config {
	return lease.Config{PID: pid, Host: "h-" + pid, Lease: ttl, Logger: natstest.Logger(t, pid)}
}

// startIn starts a session in a bucket that was opened.
func startIn(t *testing.T, b *kv.Bucket, cfg lease.Config) *lease.Session {
	t.Helper()
	return natstest.Must(lease.Start(within(t, time.Minute), b, cfg))(t)
}

// A claimer is a session, or a process that has one.
type claimer interface{ Claim(key string) *lease.Claim }

func acquire(t *testing.T, c claimer, key string, grace time.Duration) *lease.Grant {
	t.Helper()
	return natstest.Must(c.Claim(key).Acquire(within(t, time.Minute), grace))(t)
}

// acquireInBackground has p acquire the claim c.e.x in the background, and gives the grant to won.
func acquireInBackground(t *testing.T, p *proc, grace time.Duration, won chan<- *lease.Grant) {
	go func() {
		g, err := p.Claim("c.e.x").Acquire(t.Context(), grace)
		if err != nil {
			t.Errorf("Acquire: %v", err)
		}
		won <- g
	}()
}

func release(t *testing.T, g *lease.Grant) {
	t.Helper()
	if err := g.Release(within(t, time.Minute)); err != nil {
		t.Errorf("Release: %v", err)
	}
}

func held(t *testing.T, p *proc) *lease.Hold {
	t.Helper()
	return natstest.Must(p.Held(within(t, time.Minute)))(t)
}

func start(t *testing.T, s *natstest.Server, pid string) *proc {
	t.Helper()
	return natstest.Must(tryStart(t, s, pid))(t)
}

func tryStart(t *testing.T, s *natstest.Server, pid string) (*proc, error) {
	t.Helper()
	link, nc := connect(t, s)
	session, err := lease.Start(within(t, time.Minute), opened(t, nc), config(t, pid))
	return &proc{session, link, nc}, err
}

// crash simulates a crash: the process writes nothing more, and its link stays down.
func (p *proc) crash() {
	p.link.Cut()
	p.Fail(errors.New("crashed"))
	p.Leave(context.Background())
	p.nc.Close()
}

// leave ends the processes in order.
func leave(t *testing.T, procs ...*proc) {
	t.Helper()
	for _, p := range procs {
		if err := p.Leave(t.Context()); err != nil {
			t.Errorf("Leave: %v", err)
		}
	}
}

func TestPIDOfACrashedProcessIsTakenAfterItsLease(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := start(t, s, "a")
		first := stateOf(a)
		a.crash()
		began := time.Now()
		b := start(t, s, "a")
		if took := time.Since(began); took < ttl || took > ttl+ttl/50+200*time.Millisecond {
			t.Errorf("taken after %v, want after the lease of %v", took, ttl)
		}
		if second := stateOf(b); second.Incarnation <= first.Incarnation {
			t.Errorf("incarnation %d after %d, want a higher one", second.Incarnation, first.Incarnation)
		}
		leave(t, b)
	})
}

func TestClaimPassesOnReleaseAtOnceAndOnCrashAfterTheLease(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b, c := start(t, s, "a"), start(t, s, "b"), start(t, s, "c")
		ga := acquire(t, a, "c.e.x", 0)
		won := make(chan *lease.Grant, 2)
		for _, p := range []*proc{b, c} {
			acquireInBackground(t, p, 0, won)
		}
		time.Sleep(30 * time.Second)
		if !ga.Valid() {
			t.Fatal("the first grant ended by itself")
		}
		select {
		case <-won:
			t.Fatal("two grants at once")
		default:
		}
		began := time.Now()
		release(t, ga)
		g2 := <-won
		if took := time.Since(began); took > 50*time.Millisecond {
			t.Errorf("handed over in %v, want at once", took)
		}
		if g2.Term != ga.Term+1 || g2.Token <= ga.Token {
			t.Errorf("second grant has term %d, token %d; the first had %d, %d", g2.Term, g2.Token, ga.Term, ga.Token)
		}
		loser, winner := b, c
		if st, _ := b.State(); st.Hold.Context(0) != nil && g2.Valid() {
			h, _ := a.Holder(t.Context(), "c.e.x")
			if h.PID == "b" {
				loser, winner = c, b
			}
		}
		began = time.Now()
		winner.crash()
		g3 := <-won
		if took := time.Since(began); took < ttl*5/8-100*time.Millisecond || took > ttl+ttl/50+200*time.Millisecond {
			t.Errorf("taken %v after the crash, want within a lease of %v", took, ttl)
		}
		if g2.Valid() {
			t.Error("the crashed holder's grant is still valid when the next one begins")
		}
		release(t, g3)
		leave(t, loser, a)
	})
}

func stateOf(p *proc) *lease.Hold {
	st, _ := p.State()
	return st.Hold
}

// A process has lost its PID to another one, which then crashed. Nobody else is there to end that
// incarnation.
func TestPIDIsTakenAgainFromACrashedSuccessor(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := start(t, s, "a")
		a.link.Cut()
		b := start(t, s, "a")
		b.crash()
		a.link.Heal()
		if _, err := a.Held(within(t, time.Minute)); err != nil {
			t.Errorf("the PID of a crashed process is not taken again: %v", err)
		}
		leave(t, a)
	})
}
