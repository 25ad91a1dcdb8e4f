package kv

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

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
				value := long(fmt.Sprint(i, ".", n), 20_000)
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
		Pause(ctx, 100)
		Pause(ctx, 100)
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
		err := admin.Sweep(ctx)
		l, listErr := admin.keys(ctx, "p.>")
		if err == nil && listErr == nil && len(l.keys) == 0 {
			return
		}
		if err := Pause(ctx, n); err != nil {
			t.Fatalf("%d pages are left: %v", len(l.keys), errors.Join(err, listErr))
		}
	}
}
