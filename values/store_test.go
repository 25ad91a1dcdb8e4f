package values_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/record/valuerecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
	"github.com/natsfabric/natsfabric/values"
)

func TestRepairHidesNoValue(t *testing.T) {
	natstest.Long(t)
	const distance = 100 * time.Millisecond // of the repair, so that resyncs meet a half-filled bucket
	natstest.RunBubble(t, "one server", func(t *testing.T, s *natstest.Server) {
		far := s.Link()
		far.Delay(distance)
		checkRepairHidesNoValue(t, nodetest.Config("", "admin", nodetest.WithLink(far)),
			func(pid fabric.PID, tune ...func(*fabric.Config)) *values.Set { return open(t, s, pid, tune...) })
	})
	t.Run("three servers", func(t *testing.T) {
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
			far := c.Link(0)
			far.Delay(distance)
			checkRepairHidesNoValue(t, nodetest.Config(memcluster.URLs, "admin", func(c *fabric.Config) { c.NATS = far.Options() }),
				func(pid fabric.PID, tune ...func(*fabric.Config)) *values.Set {
					return setOf(t, joinCluster(t, c.Link(1), pid, tune...))
				})
		})
	})
}

func checkRepairHidesNoValue(t *testing.T, admin fabric.Config, open func(fabric.PID, ...func(*fabric.Config)) *values.Set) {
	const keys, last = 30, "29"
	member, observer := open("member"), open("observer", passive)
	for i := range keys {
		put(t, member, fmt.Sprint(i), "set")
	}

	// Each reader reports what would make a program think that a key was deleted.
	errMissing := errors.New("a key is missing")
	count := func(entries []values.Entry, err error) error {
		if err == nil && len(entries) < keys {
			return errMissing
		}
		return err
	}
	readers := map[string]func(context.Context) error{
		"Get":           func(ctx context.Context) error { return errorOf(member.Get(ctx, last)) },
		"a passive Get": func(ctx context.Context) error { return errorOf(observer.Get(ctx, last)) },
		"List":          func(ctx context.Context) error { return count(observer.List(ctx, "")) },
		"Cached": func(ctx context.Context) error {
			view, err := observer.Cached(ctx)
			return count(view.Entries(), nodetest.Unless(values.ErrStale, err))
		},
		"Update": func(ctx context.Context) error {
			return errorOf(member.Update(ctx, last, func(old []byte) ([]byte, error) {
				if old == nil {
					return nil, errMissing
				}
				return old, nil
			}))
		},
	}
	running, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for name, read := range readers {
		wg.Go(func() {
			for ; running.Err() == nil; time.Sleep(time.Second) {
				if err := read(running); err != nil && running.Err() == nil {
					t.Errorf("%s during the repair: got %v, want all keys", name, err)
					return
				}
			}
		})
	}

	wantError(t, "the repair", errorOf(fabric.RaiseTokens(t.Context(), admin, uint64(time.Now().Add(time.Hour).UnixMicro()), false)), nil)
	stop()
	wg.Wait()
	wantError(t, "a miss after the repair", errorOf(observer.Get(natstest.Within(t, time.Second), "absent")), values.ErrNotFound)
}

func TestReadsWaitWhileTheBucketIsMissing(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		writer, reader := join(t, s.Link(), "w"), open(t, s, "r", passive)
		put(t, setOf(t, writer), "k", "1")
		nodetest.Leave(t, writer)
		f := follow(t, reader, "")
		f.await(t, state{"k": "1"}, time.Second)

		natstest.DeleteStream(t, natstest.JetStream(t, s.Connect()), nodetest.Bucket)
		wantError(t, "Get", errorOf(reader.Get(natstest.Within(t, 15*time.Second), "k")), context.DeadlineExceeded)
		f.await(t, state{"k": "1"}, 0)

		join(t, s.Link(), "next")
		f.await(t, state{}, 12*time.Second)
		wantError(t, "Get from a new bucket", errorOf(reader.Get(natstest.Within(t, time.Second), "k")), values.ErrNotFound)
	})
}

// The record of freed plain keys says nothing about encoded keys, which its sweep may have skipped.
func TestFreeingPlainKeysKeepsEncodedOnes(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		node := join(t, s.Link(), "a")
		set := setOf(t, node)
		put(t, set, "plain", "1")
		last := put(t, set, "db:5432", "2")
		f := follow(t, set, "")

		freed := valuerecord.Freed{Key: "u.cfg._.freed", Horizon: last.Revision}
		natstest.Must(inside.Host(node).Session.Bucket().Put(t.Context(), kv.Write{Key: freed.Key, Value: freed.Encode()}))(t)
		want := state{"db:5432": "2"}
		f.await(t, want, time.Second)
		if got := list(t, set); !maps.Equal(got, want) {
			t.Errorf("the set has %v, want %v", got, want)
		}
	})
}

func TestLongValuesLoadOverASlowLink(t *testing.T) {
	natstest.Long(t)
	for name, tt := range map[string]struct {
		sets, keys, size, bitsPerSecond int
		limit                           time.Duration
	}{
		"40 values of 60 kB over 10 Mbit/s":     {sets: 1, keys: 40, size: 60_000, bitsPerSecond: 10e6, limit: 5 * time.Second},
		"20 values of 30 kB over 2 Mbit/s":      {sets: 1, keys: 20, size: 30_000, bitsPerSecond: 2e6, limit: 7 * time.Second},
		"20 sets of short values over 5 Mbit/s": {sets: 20, keys: 32, size: 1800, bitsPerSecond: 5e6, limit: 5 * time.Second},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			link := s.Link()
			writer, reader := join(t, s.Link(), "w"), join(t, link, "r", passive)
			named := func(node *fabric.Node, i int) *values.Set {
				return natstest.Must(values.New(node, values.Config{Name: fmt.Sprint("set", i)}))(t)
			}
			for i := range tt.sets * tt.keys {
				put(t, named(writer, i%tt.sets), fmt.Sprint(i), strings.Repeat("x", tt.size))
			}
			link.UseLines(natstest.NewLine(tt.bitsPerSecond/8), natstest.NewLine(tt.bitsPerSecond/8))

			ctx, began := natstest.Within(t, tt.limit), time.Now()
			natstest.Check(t, nodetest.RunConcurrently(tt.sets, func(i int) error {
				view, err := named(reader, i).Cached(ctx)
				return errors.Join(err, nodetest.ErrorUnless(len(view.Entries()) == tt.keys, "the copy has %d keys, want %d", len(view.Entries()), tt.keys))
			}))
			t.Logf("loaded in %v", time.Since(began))
		})
	}
}
