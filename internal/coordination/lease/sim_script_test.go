package lease_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// scripted runs f with a simulated server that does as its script says.
func scripted(t *testing.T, f func(t *testing.T, w *simWorld)) { scriptedReplicas(t, 1, f) }

// scriptedReplicas is scripted with a bucket that states this number of replicas.
func scriptedReplicas(t *testing.T, replicas int, f func(t *testing.T, w *simWorld)) {
	natstest.FakeTime(t, func(t *testing.T) {
		w := &simWorld{t: t, s: newSimServer(1), replicas: replicas}
		defer w.s.close()
		w.createBucket()
		f(t, w)
	})
}

// setScript gives the server another script; nil is none.
func (s *simServer) setScript(script func(message) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.script = script
}

// open opens the bucket as pid would, over a connection of its own.
func (w *simWorld) open(t *testing.T, pid string, term time.Duration) *kv.Bucket {
	t.Helper()
	nc := natstest.Must(nats.Connect("", nats.InProcessServer(w.s.newLink())))(t)
	t.Cleanup(nc.Close)
	b := w.bucket(nc, term, simLogger(pid))
	natstest.Check(t, b.Open(t.Context()))
	return b
}

// join starts a session.
func (w *simWorld) join(t *testing.T, pid string, term time.Duration) *lease.Session {
	t.Helper()
	return natstest.Must(lease.Start(t.Context(), w.open(t, pid, term), lease.Config{PID: pid, Lease: term, Logger: simLogger(pid)}))(t)
}

// This test has the answers of three servers while their leader changes. One server never answers so.
func TestSettleWhileTheLeaderChanges(t *testing.T) {
	for _, c := range []struct {
		name string
		// what becomes of the nth request for the key, writes and reads counted apart
		write, read func(s *simServer, n int, m message) bool
	}{
		{"another write is in flight", func(s *simServer, n int, m message) bool {
			if n < 3 {
				s.reply(m.reply, apiFailure(400, 10164, "wrong last sequence"))
			}
			return n < 3
		}, nil},
		{"stored, and then read from the past", func(s *simServer, n int, m message) bool {
			if n == 0 {
				m.reply = "" // the answer is lost
				s.serve(m)
			}
			return n == 0
		}, func(s *simServer, n int, m message) bool {
			if n < 3 {
				s.reply(m.reply, apiFailure(404, 10037, "no message found"))
			}
			return n < 3
		}},
		{"not stored before it was repeated", func(s *simServer, n int, m message) bool {
			if n == 0 {
				s.after(1200*time.Millisecond, func() { s.serve(m) })
			}
			if n == 1 {
				s.reply(m.reply, wrongLast(1))
			}
			return n < 2
		}, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			scripted(t, func(t *testing.T, w *simWorld) {
				s, b := w.s, w.open(t, "a", simLongest)
				const key = "d.g.x"
				writes, reads := 0, 0
				s.setScript(func(m message) bool {
					switch {
					case strings.HasPrefix(m.subject, simKV+key):
						writes++
						return c.write(s, writes-1, m)
					case strings.Contains(string(m.data), key) && c.read != nil:
						reads++
						return c.read(s, reads-1, m)
					}
					return false
				})
				rev, err := b.Settle(within(t, time.Minute), key, 0, []byte("mine"), 0)
				if err != nil {
					t.Fatalf("Settle = %v after %d writes and %d reads, want the revision", err, writes, reads)
				}
				if e, err := b.Get(within(t, time.Minute), key); err != nil || e.Rev != rev || string(e.Value) != "mine" {
					t.Errorf("stored at %d: %+v, %v", rev, e, err)
				}
			})
		})
	}
}

// A deposed server refuses a release because it does not know the claim. The session writes the release
// again. Otherwise nobody else could take the claim while the holder lives.
func TestReleaseRefusedByADeposedServer(t *testing.T) {
	scripted(t, func(t *testing.T, w *simWorld) {
		s, a, b := w.s, w.join(t, "a", simLongest), w.join(t, "b", simLongest)
		g := acquire(t, a, "c.e.x", 0)
		refused := 0
		s.setScript(func(m message) bool {
			if !strings.HasPrefix(m.subject, simKV+"c.e.x") || !strings.Contains(string(m.data), "released") || refused == 2 {
				return false
			}
			refused++
			s.reply(m.reply, wrongLast(1))
			return true
		})
		release(t, g)
		if _, err := b.Claim("c.e.x").Acquire(within(t, time.Minute), 0); err != nil || refused != 2 {
			t.Errorf("after %d refusals of the release: Acquire = %v", refused, err)
		}
		for _, session := range []*lease.Session{a, b} {
			natstest.Check(t, session.Leave(within(t, time.Minute)))
		}
	})
}

// A late renewal arrives between the challenger's last read and its mark. The server refuses the mark, so the holder keeps
// its claim.
func TestLateRenewalDefeatsTheChallenger(t *testing.T) {
	scripted(t, func(t *testing.T, w *simWorld) {
		s, a, b := w.s, w.join(t, "a", simLongest), w.join(t, "b", simLongest)
		natstest.Must(a.Claim("c.e.x").AcquireBy(t.Context(), lease.Policy{Lasting: true}))(t)
		var renewal message
		marked := false
		s.setScript(func(m message) bool {
			switch {
			case marked:
			case m.subject == simKV+"s.a":
				renewal = m
				return true
			case m.subject == simKV+"c.p.a":
				marked = true
				s.serve(renewal)
			}
			return false
		})
		if _, err := b.Claim("c.e.x").Acquire(within(t, 3*simLongest), 0); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Acquire = %v, want that it waits", err)
		}
		s.mu.Lock()
		if !marked {
			t.Error("nobody has tried to end the holder")
		}
		s.mu.Unlock()
		for _, session := range []*lease.Session{a, b} {
			session.Leave(within(t, time.Second)) // a waits in vain for the release of its claim
		}
	})
}

// While the servers elect a leader, nobody answers writes, or the question whether the bucket exists. The
// session is held again soon after the election.
func TestResumesSoonAfterAnElection(t *testing.T) {
	scripted(t, func(t *testing.T, w *simWorld) {
		const term, soon = 2 * time.Second, 200 * time.Millisecond
		s, session := w.s, w.join(t, "a", term)
		first := natstest.Must(session.Held(t.Context()))(t)
		for i := range time.Duration(50) {
			s.setScript(func(m message) bool {
				if strings.HasPrefix(m.subject, simKV) {
					s.route(m.reply, noResponders, nil)
				}
				return strings.HasPrefix(m.subject, simKV) || strings.HasPrefix(m.subject, "$JS.API.")
			})
			time.Sleep(4*time.Second + i*97*time.Millisecond)
			if st, _ := session.State(); st.Hold != nil && st.Hold.Valid(0) {
				t.Fatal("it is held and renews nothing")
			}
			s.setScript(nil)
			began := time.Now()
			hold := natstest.Must(session.Held(within(t, 2*term)))(t)
			if took := time.Since(began); took > soon || hold.Incarnation != first.Incarnation {
				t.Errorf("outage %d: held again after %v, as incarnation %d; want within %v, as %d", i, took, hold.Incarnation, soon, first.Incarnation)
			}
		}
		natstest.Check(t, session.Leave(within(t, time.Minute)))
	})
}

// While the store does not answer, a coordinator that watches a thousand sessions does not ask it about each of them.
func TestChallengeAsksNothingInAnOutage(t *testing.T) {
	scripted(t, func(t *testing.T, w *simWorld) {
		a := w.join(t, "a", simShortest)
		watcher := a.Challenger("b", 7)
		watcher.See(kv.Entry{Key: "s.b", Rev: 9, Value: []byte(`{"key":"s.b","pid":"b","inc":7,"lease_ms":3000}`), Seen: time.Now()}) // from the feed
		w.s.setScript(func(m message) bool { return true })
		time.Sleep(2 * simShortest)
		began := time.Now()
		if over, _ := watcher.Challenge(t.Context()); over || time.Since(began) > 0 {
			t.Errorf("Challenge = %v after %v, want false at once", over, time.Since(began))
		}
		a.Fail(nats.ErrConnectionClosed)
		natstest.Check(t, a.Leave(t.Context()))
	})
}

// On a slow network, each round trip takes longer than the session's retry interval. The session must keep
// its lease.
func TestLateAnswersCount(t *testing.T) {
	scripted(t, func(t *testing.T, w *simWorld) {
		const trip = 2200 * time.Millisecond
		s, a := w.s, w.join(t, "a", simLongest)
		s.setScript(func(m message) bool {
			s.after(trip, func() { s.serve(m) })
			return true
		})
		time.Sleep(time.Minute)
		if a.Losses() != 0 || a.RoundTrip() < trip {
			t.Errorf("the lease was lost %d times, and a renewal takes %v; want no loss with %v", a.Losses(), a.RoundTrip(), trip)
		}
		a.Fail(nats.ErrConnectionClosed)
		natstest.Check(t, a.Leave(t.Context()))
	})
}

// The outcome of a Put is unknown, and a deposed server still shows an older value. Get returns the newest
// value all the same.
func TestGetAfterAPutInDoubtIsNotFromThePast(t *testing.T) {
	for name, stored := range map[string]bool{"stored": true, "not stored": false} {
		t.Run(name, func(t *testing.T) {
			scripted(t, func(t *testing.T, w *simWorld) {
				s, session := w.s, w.join(t, "a", simLongest)
				g := acquire(t, session, "c.e.x", 0)
				key := bucketkey.ElectionValue("x", "cursor")
				natstest.Check(t, g.Put(within(t, time.Minute), key, []byte("old")))
				// The answers to writes of the key are lost, and reads of it come from the past.
				reads := 0
				s.mu.Lock()
				past := s.bucket.read(key)
				s.script = func(m message) bool {
					switch {
					case strings.HasPrefix(m.subject, simKV+key):
						if m.reply = ""; stored {
							s.serve(m)
						}
						return true
					case strings.Contains(string(m.data), simKV+key) && reads < 3:
						reads++
						newest := s.bucket.keys[key]
						s.bucket.keys[key] = past
						s.serve(m)
						s.bucket.keys[key] = newest
						return true
					}
					return false
				}
				s.mu.Unlock()
				if err := g.Put(within(t, 500*time.Millisecond), key, []byte("new")); !errors.Is(err, kv.ErrUnknown) {
					t.Errorf("Put without an answer = %v, want ErrUnknown", err)
				}
				s.mu.Lock()
				lossy := s.script
				s.script = func(m message) bool { return !strings.HasPrefix(m.subject, simKV) && lossy(m) }
				s.mu.Unlock()
				want := "old"
				if stored {
					want = "new"
				}
				for range 2 {
					if got, err := g.Get(within(t, time.Minute), key); err != nil || string(got) != want {
						t.Errorf("Get after %d reads = %q, %v, want %q", reads, got, err, want)
					}
				}
				release(t, g)
				natstest.Check(t, session.Leave(within(t, time.Minute)))
			})
		})
	}
}
