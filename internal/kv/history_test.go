package kv_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestHistory: what the bucket held can be read as of any moment, and in its order.
func TestHistory(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, _, _ := opened(t, s)
		if _, err := b.History().Last(t.Context(), time.Now(), "v.>"); !errors.Is(err, kv.ErrNoHistory) {
			t.Errorf("without a history: %v", err)
		}
		natstest.Check(t, b.History().Ensure(t.Context(), 0))
		info, err := b.History().Inspect(t.Context())
		if err != nil || info.Config.MaxBytes != kv.HistoryBytes || info.Config.Compression != jetstream.NoCompression {
			t.Errorf("the history is %+v, %v", info, err)
		}
		if months := 6 * 30 * 24 * time.Hour; info.Config.MaxAge < months {
			t.Errorf("after %v, nobody knows any more who has led since then", info.Config.MaxAge)
		}
		var rev uint64
		var revs []uint64
		began := time.Now()
		for i := range 600 {
			time.Sleep(time.Second)
			rev = put(t, b, "v.x", fmt.Sprint(i), rev)
			revs = append(revs, rev)
			putFor(t, b, fmt.Sprint("s.", i), "renewal", time.Minute)
		}
		time.Sleep(time.Second)
		for _, i := range []int{0, 99, 599} {
			got, err := b.History().Last(t.Context(), began.Add(time.Duration(i+1)*time.Second+500*time.Millisecond), "v.>", "c.e.*")
			if err != nil || len(got) != 1 || string(got[0].Value) != fmt.Sprint(i) || got[0].Rev != revs[i] || got[0].Key != "v.x" {
				t.Errorf("after write %d there is %+v, %v", i, got, err)
			}
		}
		n, seq := 0, uint64(0)
		for {
			some := natstest.Must(b.History().After(t.Context(), seq, began.Add(time.Second/2)))(t)
			if len(some) == 0 {
				break
			}
			for _, p := range some {
				if p.Rev != revs[n] {
					t.Fatalf("record %d is %+v, want revision %d", n, p, revs[n])
				}
				n, seq = n+1, p.Seq+1
			}
		}
		if n != len(revs) {
			t.Errorf("%d records, want %d", n, len(revs))
		}
	})
}

// TestHistoryLeavesRoom: the bucket, and durable messages, have room whatever the history has.
func TestHistoryLeavesRoom(t *testing.T) {
	for _, c := range []struct{ store, want int64 }{{1 << 30, kv.HistoryBytes}, {460 << 20, 1 << 20}} {
		s := natstest.Start(t, func(o *server.Options) { o.JetStreamMaxStore = c.store })
		b, nc, _ := opened(t, s)
		natstest.Check(t, b.History().Ensure(t.Context(), 0))
		if info, err := b.History().Inspect(t.Context()); err != nil || info.Config.MaxBytes != c.want {
			t.Errorf("with %d MiB the history has %v, %v", c.store>>20, info, err)
		}
		// A person has given it all there is, and then the bucket is lost.
		natstest.Check(t, b.History().Ensure(t.Context(), c.store-2<<20))
		api(t, nc, "STREAM.DELETE."+stream, nil)
		if err := newHandle(t, nc).Open(within(t, time.Minute)); err != nil {
			t.Errorf("with %d MiB the bucket was not recreated: %v", c.store>>20, err)
		}
	}
}

// TestHistoryOfMany: the server answers about 1024 keys at once, and a fabric may have more elections.
func TestHistoryOfMany(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, _, _ := opened(t, s)
		natstest.Check(t, b.History().Ensure(t.Context(), 0))
		const many = 1500
		for i := range many {
			put(t, b, fmt.Sprint("c.e.", i), fmt.Sprint(i), 0)
		}
		time.Sleep(time.Second)
		before := time.Now()
		time.Sleep(time.Second)
		put(t, b, "v.x", "view", 0)
		time.Sleep(time.Second)
		for at, want := range map[time.Time]int{before: many, time.Now(): many + 1} {
			got, err := b.History().Last(t.Context(), at, "v.>", "c.e.*")
			if err != nil || len(got) != want {
				t.Errorf("Last = %d records, %v, want %d", len(got), err, want)
			}
		}
		if _, err := b.History().Last(t.Context(), before.Add(-time.Hour), "v.>", "c.e.*"); !errors.Is(err, kv.ErrNotRecorded) {
			t.Errorf("an hour before: %v", err)
		}
	})
}

// The history of an earlier release is updated to the current keys, and then has each record once. The
// test runs in real time, because the server compares the age of records with the real clock when a stream
// changes.
func TestRepairHistory(t *testing.T) {
	b, nc, _ := opened(t, natstest.Start(t))
	natstest.Check(t, b.History().Ensure(t.Context(), 0))
	info := natstest.Must(b.History().Inspect(t.Context()))(t)
	old := info.Config
	api(t, nc, "STREAM.DELETE."+old.Name, nil)
	old.Compression = jetstream.S2Compression
	old.Sources[0].SubjectTransforms = slices.Delete(old.Sources[0].SubjectTransforms, 4, 5)
	api(t, nc, "STREAM.CREATE."+old.Name, old)
	record := func(key string) (keys []string) {
		ctx := within(t, time.Minute)
		natstest.Must(b.Put(ctx, kv.Write{Key: key, Value: []byte("x")}))(t)
		for n := 0; !slices.Contains(keys, key) && pause.Backoff(ctx, n) == nil; n++ {
			all, _ := b.History().After(ctx, 1, time.Time{})
			keys = nil
			for _, p := range all {
				keys = append(keys, p.Key)
			}
		}
		return keys
	}
	record("v.x")
	for _, want := range []int{2, 0} {
		if found, err := b.History().Repair(t.Context(), 0, false); err != nil || len(found) != want {
			t.Fatalf("Repair = %v, %v, want %d differences", found, err, want)
		}
	}
	if got, want := record("n.a.lapse"), []string{"b", "v.x", "n.a.lapse"}; !slices.Equal(got, want) {
		t.Errorf("recorded: %v, want %v", got, want)
	}
}
