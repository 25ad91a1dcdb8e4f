package kv_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// withBuild returns a process of another release than this one.
func withBuild(build int) func(*kv.Config) { return func(c *kv.Config) { c.Build = build } }

func TestLevels(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		member, _, link := opened(t, s)
		admin, _, _ := opened(t, s)
		if err := admin.RaiseLevel(t.Context(), 3); err != nil || member.Level() != 2 || admin.Level() != 3 {
			t.Fatalf("Raise = %v, from level %d to %d, want from 2 to 3", err, member.Level(), admin.Level())
		}
		raised := get(t, admin, "b")
		// A member looks after a reconnect, loses nothing, and learns the level.
		link.Kill()
		time.Sleep(5 * time.Second)
		if _, err := member.Put(t.Context(), kv.Write{Key: "x", Value: []byte("{}")}); err != nil || member.Level() != 3 {
			t.Errorf("Put of a member after Raise and a reconnect = %v, Level() = %d, want nil and 3", err, member.Level())
		}
		nc, _ := connect(t, s)
		err := newHandle(t, nc, withBuild(2)).Open(within(t, time.Minute))
		if e, ok := errors.AsType[*kv.LevelError](err); !ok || e.Fabric != 3 || e.Build != 2 {
			t.Errorf("Open of a build of level 2 = %v, want a *LevelError at once", err)
		}
		if err := admin.RaiseLevel(t.Context(), 2); err != nil || admin.Level() != 3 || get(t, admin, "b").Rev != raised.Rev {
			t.Errorf("Raise(2) = %v and level %d: it fell, or was written for nothing", err, admin.Level())
		}
	})
}

// A later build raises a fabric of level 1 to level 2 and no further, because members of level 2 must keep working.
func TestLevelFollows(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		member, _, _ := opened(t, s, withBuild(2))
		behind, ended := "old-1", time.Time{}
		asked := func(c *kv.Config) {
			c.Build, c.Behind = 4, func(_ context.Context, level int) (string, bool, error) {
				if level != 2 {
					t.Errorf("asked who does not speak level %d, want 2", level)
				}
				if !ended.IsZero() && time.Since(ended) > ttl {
					return "", false, nil
				}
				return behind, !ended.IsZero(), nil
			}
		}
		nc, _ := connect(t, s)
		err := newHandle(t, nc, asked).Open(within(t, time.Minute))
		if e, ok := errors.AsType[*kv.LevelError](err); !ok || e.Behind != "old-1" || e.Fabric != 1 || e.Build != 4 {
			t.Errorf("Open of a build of level 4 beside one of level 1 = %v, want a *LevelError that names it", err)
		}
		ended = time.Now() // and may be restarting
		err = newHandle(t, nc, asked).Open(within(t, ttl/2))
		if r, ours := get(t, member, "b"), errors.Is(err, context.DeadlineExceeded); !ours || kv.LevelOf(r) != 1 || !strings.Contains(err.Error(), "old-1") {
			t.Errorf("Open right after old-1 has ended = %v and b = %s, want to wait for it", err, r.Value)
		}
		time.Sleep(ttl)
		timid := newHandle(t, nc, asked, func(c *kv.Config) { c.NoOpen = true })
		if err := timid.Open(within(t, time.Second)); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "admin") {
			t.Errorf("Open of a member that may not raise the level = %v, want to wait, and say for whom", err)
		}
		next, _, _ := opened(t, s, asked)
		if next.Level() != 2 {
			t.Errorf("a build of level 4 joined a fabric of level %d", next.Level())
		}
		if err := member.Open(within(t, time.Second)); err != nil {
			t.Errorf("Open of the member of level 2 = %v", err)
		}
	})
}

func TestLengthen(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		member, _, _ := opened(t, s)
		// A later release has said more.
		e := get(t, member, "b")
		put(t, member, "b", strings.Replace(string(e.Value), "{", `{"later":[1],`, 1), e.Rev)
		open(t, member)
		admin, _, _ := opened(t, s)
		natstest.Check(t, admin.RaiseMaxLease(t.Context(), longerLease))
		opened(t, s, func(c *kv.Config) { c.Lease = longerLease })
		if e := get(t, member, "b"); !strings.Contains(string(e.Value), `"later":[1]`) {
			t.Errorf("b = %s, without what a later release had said", e.Value)
		}
		member.RecheckOpen()
		put(t, member, "x", "{}", 0)
		if member.MaxLease() != longerLease {
			t.Errorf("Longest() of a member that looked = %v, want %v", member.MaxLease(), longerLease)
		}
	})
}

// A bucket keeps its level when it is recreated, and when it was closed.
func TestLevelNeverFalls(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		member, nc, _ := opened(t, s)
		natstest.Check(t, member.RaiseLevel(t.Context(), 3))
		open(t, member)
		deleteBucket(t, nc)
		other, _ := connect(t, s)
		made := make(chan error)
		newcomer := newHandle(t, other, func(c *kv.Config) { c.Alone = notAlone })
		go func() { made <- newcomer.Open(within(t, time.Minute)) }()
		time.Sleep(ttl / 5)
		// Another member has closed it, and does not know the level yet.
		put(t, newcomer, "b", `{"key":"b","created":"0001-01-01T00:00:00Z","level":2,"lease":5000}`, 0)
		open(t, member)
		if err := <-made; err != nil || newcomer.Level() != 3 || member.Level() != 3 {
			t.Errorf("the newcomer has %v and level %d, the member level %d; want 3", err, newcomer.Level(), member.Level())
		}
	})
}
