package values_test

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/values"
)

func wantError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func TestConditionalWrites(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx, a, b := t.Context(), open(t, s, "a"), open(t, s, "b")
		wantError(t, "PutIf of an absent key", errorOf(a.PutIf(ctx, "k", nil, 7)), values.ErrConflict)
		first := natstest.Must(a.PutIf(ctx, "k", []byte("1"), 0))(t)
		wantError(t, "a second creation", errorOf(b.PutIf(ctx, "k", nil, 0)), values.ErrConflict)

		second := natstest.Must(b.PutIf(ctx, "k", []byte("2"), first.Revision))(t)
		wantError(t, "PutIf with an old revision", errorOf(a.PutIf(ctx, "k", nil, first.Revision)), values.ErrConflict)
		wantError(t, "DeleteIf with an old revision", a.DeleteIf(ctx, "k", first.Revision), values.ErrConflict)

		natstest.Check(t, a.DeleteIf(ctx, "k", second.Revision))
		wantError(t, "a second DeleteIf", a.DeleteIf(ctx, "k", second.Revision), values.ErrNotFound)
		wantError(t, "a second Delete", b.Delete(ctx, "k"), values.ErrNotFound)
		wantError(t, "a creation after the deletion", errorOf(b.PutIf(ctx, "k", nil, 0)), nil)
	})
}

func TestPutReplacesWhatAnotherNodeHasJustWritten(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := open(t, s, "a"), open(t, s, "b")
		put(t, a, "k", "1")
		put(t, b, "k", "2")
		put(t, a, "k", "3")
		if got := list(t, b); got["k"] != "3" {
			t.Errorf("the set has %v, want k=3", got)
		}
	})
}

func TestRepeatedPutTakesOneRoundTrip(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		link := s.Link()
		set := setOf(t, join(t, link, "a"))
		link.Delay(10 * time.Millisecond)
		put(t, set, "k", "1")
		began := time.Now()
		natstest.Must(set.Get(t.Context(), "k"))(t)
		twoTrips := time.Since(began)

		began = time.Now()
		put(t, set, "k", "2")
		if took := time.Since(began); took != twoTrips/2 {
			t.Errorf("Put took %v, want %v", took, twoTrips/2)
		}
	})
}

func TestValueThatGrowsALittleNeedsNoCheckOfTheRoom(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		link := s.Link()
		set := setOf(t, join(t, link, "a"))
		link.Delay(10 * time.Millisecond)
		timePut := func(value string) time.Duration {
			began := time.Now()
			put(t, set, "k", value)
			return time.Since(began)
		}

		timePut("8")
		if want, got := timePut("9"), timePut("10"); got != want {
			t.Errorf("a longer value took %v, want %v like one of the same length", got, want)
		}
	})
}

func TestUpdateCallsItsFunctionUntilItWins(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx, sets := t.Context(), []*values.Set{open(t, s, "a"), open(t, s, "b")}
		var wg sync.WaitGroup
		for i := range 10 {
			wg.Go(func() { wantError(t, "a concurrent Update", errorOf(sets[i%2].Update(ctx, "n", increment)), nil) })
		}
		wg.Wait()

		// The function's error must not be taken for one of the bucket, and be retried.
		calls := 0
		_, err := sets[0].Update(ctx, "n", func([]byte) ([]byte, error) { calls++; return []byte("x"), context.DeadlineExceeded })
		wantError(t, "a function that fails", err, context.DeadlineExceeded)
		if got := list(t, sets[0]); got["n"] != "10" || calls != 1 {
			t.Errorf("the set has %v after %d calls, want n=10 after one", got, calls)
		}

		natstest.Must(sets[0].Update(ctx, "n", func([]byte) ([]byte, error) { return nil, nil }))(t)
		wantError(t, "Get after a nil result", errorOf(sets[1].Get(ctx, "n")), values.ErrNotFound)
	})
}

// joinLosingReply returns a node that gets no replies from its first write of a value on, until the
// link is healed.
func joinLosingReply(t *testing.T, s *natstest.Server) (*values.Set, *natstest.Link) {
	link := s.Link()
	var once sync.Once
	tap := link.Tap(func(sent []byte) {
		if bytes.Contains(sent, []byte(`"exists":true`)) {
			once.Do(link.CutReplies)
		}
	})
	return setOf(t, nodetest.Join(t, "", "a", withLogger(t), nodetest.WithLease(nodetest.UnexpiringLease), func(c *fabric.Config) {
		c.NATS = append(link.Options(), nats.InProcessServer(tap))
	})), link
}

func TestWriteWithALostReplyIsAppliedOnce(t *testing.T) {
	for name, tt := range map[string]struct {
		meanwhile func(*testing.T, *values.Set)
		wantErr   error
		want      state
	}{
		"nothing else happens": {func(*testing.T, *values.Set) {}, nil, state{"n": "1"}},
		"another write hides it": {
			func(t *testing.T, b *values.Set) { natstest.Must(b.Update(t.Context(), "n", increment))(t) },
			fabric.ErrUnknownOutcome, state{"n": "2"},
		},
		"the key is deleted": {
			func(t *testing.T, b *values.Set) { natstest.Check(t, b.Delete(t.Context(), "n")) },
			fabric.ErrUnknownOutcome, state{},
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, link := joinLosingReply(t, s)
			b := open(t, s, "b")
			result := natstest.Go(func() error { return errorOf(a.Update(t.Context(), "n", increment)) })
			time.Sleep(100 * time.Millisecond)

			tt.meanwhile(t, b)
			link.Kill()
			link.Heal()

			wantError(t, "Update", <-result, tt.wantErr)
			if got := list(t, b); !maps.Equal(got, tt.want) {
				t.Errorf("the set has %v, want %v", got, tt.want)
			}
		})
	}
}

// twoTokens returns the fencing tokens of two terms, the earlier first.
func twoTokens(t *testing.T, node *fabric.Node) (tokens [2]uint64) {
	for i := range tokens {
		term := nodetest.Campaign(t, nodetest.BillingElection(node))
		tokens[i] = term.Token()
		natstest.Check(t, term.Resign(t.Context()))
	}
	return tokens
}

func TestFormerHolderIsFenced(t *testing.T) {
	for name, touch := range map[string]func(context.Context, *values.Set, string) error{
		"Put":    func(ctx context.Context, s *values.Set, key string) error { return errorOf(s.Put(ctx, key, nil)) },
		"Get":    func(ctx context.Context, s *values.Set, key string) error { return errorOf(s.Get(ctx, key)) },
		"Delete": func(ctx context.Context, s *values.Set, key string) error { return s.Delete(ctx, key) },
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			ctx, node := t.Context(), join(t, s.Link(), "a")
			tokens := twoTokens(t, node)
			operator := open(t, s, "b")
			former, successor := setOf(t, node).Fenced(tokens[0]), operator.Fenced(tokens[1])
			put(t, former, "present", "until the successor comes")

			for _, key := range []string{"present", "absent"} {
				natstest.Check(t, nodetest.Unless(values.ErrNotFound, touch(ctx, successor, key)))
				wantError(t, "Put of "+key, errorOf(former.Put(ctx, key, nil)), values.ErrFenced)
				wantError(t, "Get of "+key, errorOf(former.Get(ctx, key)), values.ErrFenced)

				put(t, operator, key, "a write without a token keeps the stored one")
				wantError(t, "Delete of "+key, former.Delete(ctx, key), values.ErrFenced)
				put(t, successor, key, "passes")
			}
		})
	}
}

func TestFencedGetKeepsTheRevision(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s.Link(), "a")
		set := setOf(t, node)
		before := put(t, set, "k", "1")

		got := natstest.Must(set.Fenced(twoTokens(t, node)[0]).Get(t.Context(), "k"))(t)
		if got.Revision != before.Revision || string(got.Value) != "1" {
			t.Errorf("Get = %q at %d, want 1 at %d", got.Value, got.Revision, before.Revision)
		}
		wantError(t, "PutIf", errorOf(set.PutIf(t.Context(), "k", nil, before.Revision)), nil)
	})
}

// A number that is no token would either fence nothing, or lock out every real holder.
func TestInventedTokenIsRefused(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		set := open(t, s, "a")
		for _, token := range []uint64{0, put(t, set, "k", "1").Revision + 1000} {
			wantError(t, "Put", errorOf(set.Fenced(token).Put(t.Context(), "k", nil)), values.ErrFenced)
		}
	})
}

// With replicas, a call that writes nothing must confirm its read, during which the key changes.
func TestCallsThatWriteNothingEndWhileTheKeyKeepsChanging(t *testing.T) {
	natstest.Medium(t)
	memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
		near, far := c.Link(0), c.Link(1)
		node := joinCluster(t, near, "a")
		tokens := twoTokens(t, node)
		busy, set := setOf(t, node).Fenced(tokens[1]), setOf(t, joinCluster(t, far, "b"))
		first := put(t, busy, "k", "1")
		near.Delay(10 * time.Millisecond)
		far.Delay(20 * time.Millisecond)

		running, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer stop()
		wg.Go(func() {
			for running.Err() == nil {
				wantError(t, "the holder's Put", errorOf(busy.Put(t.Context(), "k", []byte("2"))), nil)
			}
		})
		time.Sleep(100 * time.Millisecond)

		const timeout = 2 * time.Second
		wantError(t, "PutIf", errorOf(set.PutIf(natstest.Within(t, timeout), "k", nil, first.Revision)), values.ErrConflict)
		wantError(t, "a former holder's Put", errorOf(set.Fenced(tokens[0]).Put(natstest.Within(t, timeout), "k", nil)), values.ErrFenced)
		wantError(t, "the holder's Get", errorOf(set.Fenced(tokens[1]).Get(natstest.Within(t, timeout), "k")), nil)
	})
}

func TestUpdateThatChangesNothingWakesNobody(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx, node := t.Context(), join(t, s.Link(), "a")
		set, tokens, nc := setOf(t, node), twoTokens(t, node), s.Connect()
		first := put(t, set, "k", "a")

		got := natstest.Must(set.Update(ctx, "k", keep))(t)
		if stored := recordOf(t, nc, "k").Sequence; got.Revision != first.Revision || stored != first.Revision {
			t.Errorf("Update returned the revision %d and left %d, want %d", got.Revision, stored, first.Revision)
		}

		// The call still fences, and users see the same revision.
		if got := natstest.Must(set.Fenced(tokens[1]).Update(ctx, "k", keep))(t); got.Revision != first.Revision {
			t.Errorf("a fenced Update returned the revision %d, want %d", got.Revision, first.Revision)
		}
		wantError(t, "a former holder's Update", errorOf(set.Fenced(tokens[0]).Update(ctx, "k", keep)), values.ErrFenced)

		// These only look as if they changed nothing.
		if again := put(t, set, "k", "a"); again.Revision == first.Revision {
			t.Error("an equal Put has kept the revision, want a new one")
		}
		natstest.Must(set.Update(ctx, "k", func(old []byte) ([]byte, error) { old[0] = 'b'; return old, nil }))(t)
		natstest.Must(set.Update(ctx, "empty", func([]byte) ([]byte, error) { return []byte{}, nil }))(t)
		if got, want := list(t, set), (state{"k": "b", "empty": ""}); !maps.Equal(got, want) {
			t.Errorf("the set has %v, want %v", got, want)
		}
	})
}

func TestWritersOfOneLongValueDoNotDefeatEachOther(t *testing.T) {
	natstest.Long(t)
	for name, tt := range map[string]struct{ nodes, writers, maxWrites int }{
		"100 goroutines": {nodes: 1, writers: 100, maxWrites: 600},
		"20 nodes":       {nodes: 20, writers: 20, maxWrites: 450},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var sets []*values.Set
			for i := range tt.nodes {
				sets = append(sets, open(t, s, nodetest.NumberedPID(i), nodetest.WithLease(nodetest.UnexpiringLease)))
			}
			const size = 8000
			put(t, sets[0], "k", string(make([]byte, size)))

			disk, ctx := s.SlowDisk(natstest.BucketWrites, 5*time.Millisecond), natstest.Within(t, 20*time.Second)
			natstest.Check(t, nodetest.RunConcurrently(tt.writers, func(i int) error {
				return errorOf(sets[i%tt.nodes].Update(ctx, "k", func(old []byte) ([]byte, error) { return append(old, 1), nil }))
			}))
			t.Logf("%d writes", disk.Stored())
			if got := disk.Stored(); got > tt.maxWrites {
				t.Errorf("the bucket has stored %d writes, want at most %d", got, tt.maxWrites)
			}
			if got := len(list(t, sets[0])["k"]); got != size+tt.writers {
				t.Errorf("the value has %d bytes, want %d", got, size+tt.writers)
			}
		})
	}
}

func TestFencedReadsWaitForNoUpdateAndStoreTheirTokenOnce(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s.Link(), "a")
		put(t, setOf(t, node), "k", string(make([]byte, 8000)))
		fenced := setOf(t, node).Fenced(twoTokens(t, node)[1])
		disk, ctx := s.SlowDisk(natstest.BucketWrites, 5*time.Millisecond), natstest.Within(t, time.Second)

		_, err := fenced.Update(ctx, "k", func(old []byte) ([]byte, error) {
			return old, nodetest.RunConcurrently(50, func(int) error { return errorOf(fenced.Get(ctx, "k")) })
		})
		wantError(t, "an Update that contains fenced reads", err, nil)
		if got := disk.Stored(); got > 30 {
			t.Errorf("the bucket has stored %d writes, want at most 30", got)
		}
	})
}
