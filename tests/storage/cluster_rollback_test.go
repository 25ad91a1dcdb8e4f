package storage

import (
	"context"
	"errors"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// TestRollback replaces the server's store with an older copy. The members must detect that, give up what
// they hold, wait until all leases have expired, and continue with higher tokens and incarnations.
func TestRollback(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var (
			wg      sync.WaitGroup
			mu      sync.Mutex // guards the fields below
			tokens  []uint64
			current []*election.Term
		)
		ctx, stop := context.WithCancel(t.Context())
		defer func() { stop(); wg.Wait() }()
		var nodes []*fabric.Node
		for i := range 3 {
			n := nodetest.Join(t, "", nodetest.NumberedPID(i), func(c *fabric.Config) { c.NATS = []nats.Option{nats.InProcessServer(s.Link())} })
			nodes = append(nodes, n)
			e := natstest.Must(election.New(n, election.Config{Name: "x"}))(t)
			wg.Go(func() {
				lead := func(term context.Context, l *election.Term) error {
					mu.Lock()
					tokens = append(tokens, l.Token())
					current = append(current, l)
					mu.Unlock()
					pause.For(term, 7*time.Second)
					return nil
				}
				for ctx.Err() == nil {
					_ = e.Lead(ctx, lead) // ends with the term, or with ctx
				}
			})
		}
		// Ten looks a second: never two believers.
		wg.Go(func() {
			for ; ctx.Err() == nil; pause.For(ctx, 100*time.Millisecond) {
				mu.Lock()
				valid := 0
				for _, l := range current {
					if l.Valid() {
						valid++
					}
				}
				mu.Unlock()
				if valid > 1 {
					t.Errorf("%d believers", valid)
				}
			}
		})
		time.Sleep(20 * time.Second)
		old := t.TempDir()
		copyStore(t, s, old, s.StoreDir())
		time.Sleep(time.Minute)
		incarnations := map[fabric.PID]uint64{}
		for _, n := range nodes {
			incarnations[n.PID()] = n.Incarnation()
		}
		mu.Lock()
		before := len(tokens)
		mu.Unlock()
		copyStore(t, s, s.StoreDir(), old)
		time.Sleep(time.Minute)

		mu.Lock()
		defer mu.Unlock()
		if before < 5 || len(tokens) < before+3 {
			t.Errorf("%d terms before, %d after, want both", before, len(tokens)-before)
		}
		if !slices.IsSorted(tokens) || len(slices.Compact(slices.Clone(tokens))) != len(tokens) {
			t.Errorf("tokens do not rise: %v", tokens)
		}
		for _, n := range nodes {
			if n.Incarnation() <= incarnations[n.PID()] {
				t.Errorf("%s has incarnation %d, had %d: it did not notice", n.PID(), n.Incarnation(), incarnations[n.PID()])
			}
			if len(n.View().Members) != len(nodes) {
				t.Errorf("%s sees %v", n.PID(), n.View().Members)
			}
		}
	})
}

// TestRollbackWhileTheLeaderIsDisconnected restarts the server without writes that it had acknowledged, while a leader is
// disconnected. By the time the leader reconnects, the server's revisions are higher than the lost ones, so
// nothing signals the rollback. The leader must check its records because it was disconnected.
func TestRollbackWhileTheLeaderIsDisconnected(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		link, holds := s.Link(), election.Config{Name: "x", HoldOnSuspend: true}
		a := must(election.New(nodetest.Join(t, "", "0", nodetest.WithLink(link)), holds))
		b := must(election.New(nodetest.Join(t, "", "1", nodetest.WithLink(s.Link())), holds))
		natstest.Check(t, nodetest.Campaign(t, b).Resign(natstest.Within(t, nodetest.WaitTimeout)))
		old := t.TempDir()
		copyStore(t, s, old, s.StoreDir())
		time.Sleep(2 * time.Second)
		first := nodetest.Campaign(t, a)
		link.Cut()
		copyStore(t, s, s.StoreDir(), old)
		time.AfterFunc(8*time.Second, link.Heal) // the other leads, and has ended nobody
		second := nodetest.Campaign(t, b)
		for range 600 {
			if first.Valid() && second.Valid() {
				t.Fatal("two believers")
			}
			time.Sleep(100 * time.Millisecond)
		}
		if second.Token() <= first.Token() {
			t.Errorf("token %d after %d", second.Token(), first.Token())
		}
	})
}

// copyStore stops the server, replaces the directory to by a copy of from, and starts the server again.
func copyStore(t *testing.T, s *natstest.Server, to, from string) {
	t.Helper()
	s.Stop()
	natstest.Check(t, errors.Join(os.RemoveAll(to), os.CopyFS(to, os.DirFS(from))))
	s.Start()
}
