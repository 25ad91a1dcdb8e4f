package values_test

import (
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/values"
)

// turnWarnings counts the warnings of a node about a function of Update that has lost its turn.
type turnWarnings struct{ atomic.Int32 }

func (w *turnWarnings) listen(c *fabric.Config) {
	c.Logger = natstest.OnLog(func(r slog.Record) {
		if r.Level == slog.LevelWarn && strings.Contains(r.Message, "function of Update") {
			w.Add(1)
		}
	})
}

func TestUpdateWaitsForALockWhoseHolderWritesTheKey(t *testing.T) {
	natstest.RunBubble(t, "one server", func(t *testing.T, s *natstest.Server) {
		var warnings turnWarnings
		node := nodetest.Join(t, "", "a", nodetest.WithLink(s.Link()), warnings.listen)
		checkUpdateBesideLock(t, setOf(t, node), &warnings)
	})
	t.Run("three servers", func(t *testing.T) {
		natstest.Medium(t)
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
			var warnings turnWarnings
			withLink := func(cfg *fabric.Config) { cfg.NATS = c.Link(0).Options() }
			node := nodetest.Join(t, memcluster.URLs, "a", withLink, warnings.listen)
			checkUpdateBesideLock(t, setOf(t, node), &warnings)
		})
	})
}

func checkUpdateBesideLock(t *testing.T, set *values.Set, warnings *turnWarnings) {
	t.Helper()
	ctx := natstest.Within(t, 7*time.Second)

	// A channel stands for the lock, because fake time stands still while a mutex blocks.
	unlocked := make(chan struct{})
	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() {
			_, err := set.Update(ctx, "k", func(old []byte) ([]byte, error) {
				<-unlocked
				return increment(old)
			})
			wantError(t, "Update", err, nil)
		})
	}
	time.Sleep(100 * time.Millisecond)

	// The lock's holder waits for 5 s only once, however many calls are ahead of it.
	wantError(t, "the holder's Put", errorOf(set.Put(ctx, "k", []byte("10"))), nil)
	wantError(t, "the holder's Update", errorOf(set.Update(ctx, "k", increment)), nil)
	close(unlocked)
	wg.Wait()

	if got := list(t, set)["k"]; got != "14" {
		t.Errorf("the value is %q, want 14, which has all writes", got)
	}
	if got := warnings.Load(); got != 1 {
		t.Errorf("got %d warnings, want 1", got)
	}
}

// The first function loses its turn. Afterwards the node's writes take turns again.
func TestSlowUpdateKeepsItsTurnWithinTheLimit(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var warnings turnWarnings
		set := setOf(t, nodetest.Join(t, "", "a", nodetest.WithLink(s.Link()), warnings.listen))
		ctx := natstest.Within(t, time.Minute)
		updateSlowly := func(d time.Duration) (calls int) {
			_, err := set.Update(ctx, "k", func(old []byte) ([]byte, error) {
				calls++
				time.Sleep(d)
				return increment(old)
			})
			wantError(t, "a slow Update", err, nil)
			return calls
		}
		updateSlowly(6 * time.Second)

		var wg sync.WaitGroup
		wg.Go(func() {
			for range 5 {
				time.Sleep(time.Second)
				wantError(t, "a quick Update", errorOf(set.Update(ctx, "k", increment)), nil)
			}
		})
		calls := updateSlowly(4 * time.Second)
		wg.Wait()

		if calls != 1 {
			t.Errorf("the function of 4 s ran %d times, want once", calls)
		}
		if got := warnings.Load(); got != 1 {
			t.Errorf("got %d warnings, want only that about the function of 6 s", got)
		}
	})
}
