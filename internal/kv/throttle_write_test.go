package kv

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// The writes wait for longer than their timeout, and then the rest of them is canceled.
func TestWritesThatWaitForTheirTurn(t *testing.T) {
	for _, size := range []int{8, 3 * maxStored} {
		natstest.RunBubble(t, fmt.Sprint(size, " bytes"), func(t *testing.T, s *natstest.Server) {
			b := openWithPages(t, s, "a")
			disk := s.SlowDisk(natstest.BucketWrites, 40*time.Millisecond)
			natstest.Must(b.Put(t.Context(), Write{Key: "d.g.first", Value: make([]byte, size)}))(t)
			ctx := natstest.Within(t, 3*minRequestTimeout)
			errs := make([]error, 150)
			var wg sync.WaitGroup
			for i := range errs {
				wg.Go(func() { _, errs[i] = b.Settle(ctx, fmt.Sprint("d.g.", i), 0, make([]byte, size), 0) })
				time.Sleep(time.Microsecond)
			}
			wg.Wait()
			atCancel := disk.Stored()
			time.Sleep(10 * time.Second)

			stored, unknown := 0, 0
			for i, err := range errs {
				e := natstest.Must(b.Get(t.Context(), fmt.Sprint("d.g.", i)))(t)
				switch {
				case err == nil:
					stored++
				case errors.Is(err, ErrUnknown):
					unknown++
				case !errors.Is(err, ErrNotSent) || !errors.Is(err, context.DeadlineExceeded) || e.Rev != 0:
					t.Errorf("write %d = %v with revision %d, want ErrNotSent and no record", i, err, e.Rev)
				}
			}
			if stored < 15 || unknown > 5 {
				t.Errorf("%d writes are stored and %d unknown, want at least 15 and at most 5", stored, unknown)
			}
			if later := disk.Stored() - atCancel; later > 15 {
				t.Errorf("the canceled writes caused %d more, want at most 15", later)
			}
		})
	}
}

// A strict group stores a fence for each of its partitions when it starts.
func TestLocksDoNotWaitForFences(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const writeTime = 10 * time.Millisecond
		b := openWithPages(t, s, "a")
		s.SlowDisk(natstest.BucketWrites, writeTime)
		var fences sync.WaitGroup
		defer fences.Wait()
		for i := range 100 {
			fences.Go(func() { b.Put(t.Context(), Write{Key: bucketkey.Fence("g", fmt.Sprint(i))}) })
		}
		time.Sleep(writeTime)

		began := time.Now()
		natstest.Must(b.Put(t.Context(), Write{Key: bucketkey.Lock("1")}))(t)
		if got := time.Since(began); got > 10*writeTime {
			t.Errorf("the write of a lock took %v, want at most %v", got, 10*writeTime)
		}
	})
}

// Large messages on the same connection delay each write, although the server has no queue.
func TestBusyLinkDoesNotSerializeWrites(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const delay = 400 * time.Millisecond
		link := s.Link()
		b := New(s.Connect(link.Options()...), openWithPages(t, s, "a").cfg)
		natstest.Check(t, b.Open(t.Context()))
		natstest.Must(b.Put(t.Context(), Write{Key: "d.g.first"}))(t)

		link.Delay(delay)
		for round := range 3 { // the baseline expires meanwhile
			began := time.Now()
			natstest.Check(t, Each(t.Context(), 30, func(ctx context.Context, i int) error {
				_, err := b.Put(ctx, Write{Key: fmt.Sprintf("d.g.%d-%d", round, i)})
				return err
			}))
			if took := time.Since(began); took < delay || took > 5*delay {
				t.Errorf("30 writes took %v, want one to five round trips of %v", took, delay)
			}
		}
	})
}

// Like a write to an overloaded server, a denied one gets no reply. It keeps its slot until it
// times out, so a longer timeout would hold up the allowed writes.
func TestDeniedWritesDoNotLengthenTheTimeout(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		cfg := openWithPages(t, s, "a").cfg
		cfg.Denied = func(subject string) error { return &PermissionError{Op: "publish", Subject: subject} }
		link := s.Link()
		b := New(s.Connect(nats.InProcessServer(link)), cfg)
		natstest.Check(t, b.Open(t.Context()))

		link.CutReplies()
		defer link.Heal()
		if _, err := b.Put(t.Context(), Write{Key: "d.g.k"}); !errors.Is(err, ErrPermission) {
			t.Fatalf("Put = %v, want ErrPermission", err)
		}
		if got := b.requestTimeout(); got != minRequestTimeout {
			t.Errorf("the next timeout is %v, want %v", got, minRequestTimeout)
		}
	})
}
