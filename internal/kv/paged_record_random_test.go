package kv

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var pageSeeds = flag.Uint64("pages", 2, "run TestPagesRandom with so `many` seeds")

// TestPagesRandom runs writers, suspended writers, crashes and sweeps concurrently. Each read must return
// exactly a value that was stored under its guard, and every orphaned page must be removed eventually.
func TestPagesRandom(t *testing.T) {
	natstest.Slow(t)
	for seed := range *pageSeeds {
		natstest.RunBubble(t, fmt.Sprint("seed=", seed), func(t *testing.T, s *natstest.Server) { randomPages(t, s, seed) })
	}
}

// A writeLog has what was stored and what was read, by key and revision.
type writeLog struct {
	mu           sync.Mutex // guards the fields below
	stored, read map[string][]byte
}

func (c *writeLog) note(in map[string][]byte, key string, rev uint64, value []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old, ok := in[fmt.Sprint(key, " ", rev)]; ok && !bytes.Equal(old, value) {
		panic("a revision has two values")
	}
	in[fmt.Sprint(key, " ", rev)] = value
}

func randomPages(t *testing.T, s *natstest.Server, seed uint64) {
	c := &writeLog{stored: map[string][]byte{}, read: map[string][]byte{}}
	var wg sync.WaitGroup
	var buckets []*Bucket
	for i := range 5 {
		b := openWithPages(t, s, fmt.Sprint("w", i))
		buckets = append(buckets, b)
		wg.Go(func() { randomWriter(t, b, c, rand.New(rand.NewPCG(seed, uint64(i)))) })
	}
	wg.Wait()
	b := buckets[0]
	for key, stored := range c.read {
		if value, ok := c.stored[key]; !ok || !bytes.Equal(value, stored) {
			t.Errorf("%s was read with %d bytes, stored with %d", key, len(stored), len(value))
		}
	}
	if len(c.read) < 20 || len(c.stored) < 20 {
		t.Errorf("%d records were read, and %d stored", len(c.read), len(c.stored))
	}
	// All is quiet: the guards move on, and what was long gets short.
	for _, key := range []string{"o.x", "d.0", "d.1", "v.0", "v.1"} {
		e := natstest.Must(b.Get(t.Context(), key))(t)
		mustPut(t, b, Write{Key: key, Value: []byte("end"), GuardRev: e.Rev})
	}
	time.Sleep(replacedPagesTTL + time.Second)
	sweep(t, b)
	if left := pages(t, b); len(left) > 0 {
		t.Errorf("%d pages are left, as %s", len(left), left[0])
	}
}

// randomWriter writes keys under their own guard (v.) and under that of o.x (d.), reads them, and sweeps.
func randomWriter(t *testing.T, b *Bucket, c *writeLog, r *rand.Rand) {
	type late struct {
		w    Write
		head *nats.Msg
	}
	var suspended []late
	for n := range 150 {
		time.Sleep(time.Duration(r.IntN(40)) * time.Millisecond)
		w := Write{Key: fmt.Sprint("v.", r.IntN(2)), Value: longValue(fmt.Sprint(b.cfg.PID, ".", n), []int{10, 5000, 20_000}[r.IntN(3)])}
		if r.IntN(2) == 0 {
			w.Key, w.GuardKey = fmt.Sprint("d.", r.IntN(2)), "o.x"
		}
		e, err := b.Get(t.Context(), w.Key)
		if err != nil {
			t.Errorf("Get: %v", err)
			return
		}
		if e.Value != nil {
			c.note(c.read, e.Key, e.Rev, e.Value)
		} else if e.Rev > 0 {
			t.Errorf("%s counts as deleted at revision %d", e.Key, e.Rev)
		}
		if w.GuardRev = e.Rev; w.GuardKey != "" {
			guard, err := b.Get(t.Context(), w.GuardKey)
			if err != nil {
				t.Errorf("Get: %v", err)
				return
			}
			w.GuardRev = guard.Rev
		}
		switch r.IntN(10) {
		case 0, 1, 2, 3:
			if rev, err := b.Put(t.Context(), w); err == nil {
				c.note(c.stored, w.Key, rev, w.Value)
			} else if !errors.Is(err, ErrRefused) {
				t.Errorf("Put: %v", err)
			}
		case 4: // the process crashes, or is suspended, between the pages and the head
			if s := b.pages.split(t.Context(), w); s != nil && b.pages.write(t.Context(), s) == nil {
				suspended = append(suspended, late{w, b.message(w, s)})
			}
		case 5, 6:
			if len(suspended) > 0 {
				i := r.IntN(len(suspended))
				l := suspended[i]
				suspended = append(suspended[:i], suspended[i+1:]...)
				if rev, err := b.store(t.Context(), l.head); err == nil { // nobody tells the bucket
					c.note(c.stored, l.w.Key, rev, l.w.Value)
				}
			}
		case 7:
			if w.GuardKey == "" {
				if rev, err := b.Settle(t.Context(), w.Key, w.GuardRev, w.Value, 0); err == nil {
					c.note(c.stored, w.Key, rev, w.Value)
				}
			}
		case 8:
			if err := b.Pages().Sweep(t.Context()); err != nil {
				t.Errorf("Sweep: %v", err)
			}
		case 9:
			if w.GuardKey != "" && r.IntN(3) == 0 {
				b.Put(t.Context(), Write{Key: "o.x", Value: []byte("next"), GuardRev: w.GuardRev}) // another may come first
			}
		}
	}
}

// TestPagesReplicated: while the bucket's leader changes again and again, reads return whole values, and in the
// end no page is left.
func TestPagesReplicated(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	c := natstest.StartCluster(t, 3)
	open := func(pid string) *Bucket {
		nc := natstest.Dial(t, c.URL(), nats.ReconnectBufSize(-1))
		b := New(nc, Config{
			Name: "fab_test_production", Feed: "fab.test.production.kv", Lease: time.Second, PID: pid,
			Alone: func(context.Context) (bool, error) { return true, nil }, Logger: slog.New(slog.DiscardHandler),
		})
		natstest.Check(t, b.Open(natstest.Within(t, time.Minute)))
		return b
	}
	admin := open("admin")
	ctx := natstest.Within(t, 5*time.Second)
	var mu sync.Mutex // guards sent
	sent := map[string]bool{}
	var wg sync.WaitGroup
	for i := range 4 {
		b := open(fmt.Sprint("w", i))
		wg.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				key := fmt.Sprint("v.", n%2)
				e, err := b.Get(ctx, key)
				if err != nil {
					continue // the leader changes, or the time is over
				}
				mu.Lock()
				if e.Rev != 0 && !sent[key+string(e.Value)] {
					t.Errorf("%s has %d bytes that nobody has written", key, len(e.Value))
				}
				value := longValue(fmt.Sprint(i, ".", n), 20_000)
				sent[key+string(value)] = true
				mu.Unlock()
				if n%3 == 0 {
					b.Put(ctx, Write{Key: key, Value: value, GuardRev: e.Rev}) // any outcome is right
				} else {
					b.Settle(ctx, key, e.Rev, value, 0)
				}
			}
		})
	}
	for changes := 0; ctx.Err() == nil; changes++ {
		pause.Backoff(ctx, 100)
		pause.Backoff(ctx, 100)
		admin.nc.Request("$JS.API.STREAM.LEADER.STEPDOWN."+admin.stream(), nil, time.Second)
	}
	wg.Wait()
	ctx = natstest.Within(t, time.Minute)
	for _, key := range []string{"v.0", "v.1"} {
		for err := error(ErrBusy); err != nil && ctx.Err() == nil; {
			var e Entry
			if e, err = admin.Get(ctx, key); err == nil {
				_, err = admin.Settle(ctx, key, e.Rev, fmt.Appendf(nil, "end of %s", key), 0)
			}
		}
	}
	for n := 0; ; n++ {
		err := admin.Pages().Sweep(ctx)
		l, listErr := admin.keys(ctx, "p.>")
		if err == nil && listErr == nil && len(l.keys) == 0 {
			return
		}
		if err := pause.Backoff(ctx, n); err != nil {
			t.Fatalf("%d pages are left: %v", len(l.keys), errors.Join(err, listErr))
		}
	}
}
