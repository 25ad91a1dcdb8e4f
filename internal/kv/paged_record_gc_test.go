package kv

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestSweepForgotten: if the server has forgotten a record, or never got it, its pages go, too. While a writer may
// still store the record, they stay.
func TestSweepForgotten(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := openWithPages(t, s, "a"), openWithPages(t, s, "b")
		mustPut(t, a, Write{Key: "d.x", Value: longValue("x", 10_000), TTL: time.Minute})
		value := longValue("late", 10_000)
		_, head := writePagesOnly(t, a, Write{Key: "d.late", Value: value})
		writePagesOnly(t, a, Write{Key: "d.crash", Value: value})
		for range 3 {
			sweep(t, b)
			time.Sleep(sweepInterval)
		}
		late := mustStore(t, a, head)
		for range 24 {
			sweep(t, b)
			time.Sleep(sweepInterval)
		}
		wantValue(t, b, "d.late", late, value)
		for _, key := range pages(t, b) {
			if !strings.HasSuffix(key, ".d.late") {
				t.Errorf("the orphaned page %s was never removed", key)
			}
		}
	})
}

// TestSweepBesideSettle: a write that succeeds only after hours has its pages.
func TestSweepBesideSettle(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := openWithPages(t, s, "a"), openWithPages(t, s, "b")
		stop := s.Intercept("$KV.fab_test_production.d.x", func([]byte) []byte {
			time.Sleep(900 * time.Millisecond)
			return []byte(`{"error":{"code":503,"err_code":10164}}`)
		})
		value, settled := longValue("x", 10_000), make(chan uint64)
		go func() {
			rev, err := a.Settle(t.Context(), "d.x", 0, value, 0)
			if err != nil {
				t.Errorf("Settle: %v", err)
			}
			settled <- rev
		}()
		for range 15 {
			time.Sleep(sweepInterval)
			sweep(t, b)
		}
		stop()
		rev := <-settled
		sweep(t, b)
		wantValue(t, b, "d.x", rev, value)
	})
}

// TestPagesAgeWhileTheMachineIsSuspended: while a machine sleeps, others remove pages, and only the wall clock of that machine goes on.
func TestPagesAgeWhileTheMachineIsSuspended(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		w := Write{Key: "d.x", Value: longValue("x", 10_000)}
		if s := openWithPages(t, s, "a").pages.split(t.Context(), w); s.startedAt != s.startedAt.Round(0) {
			t.Errorf("the age of pages counts from %v, which is on the monotonic clock", s.startedAt)
		}
	})
}

// mustStore sends a head that half has kept back.
func mustStore(t *testing.T, b *Bucket, head *nats.Msg) uint64 {
	t.Helper()
	return natstest.Must(b.store(t.Context(), head))(t)
}

// The server's error is about the read that follows the write, so it proves nothing about the head.
func TestStoredRecordKeepsItsPagesIfTheOpenCheckFails(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := openWithPages(t, s, "a")
		for key, put := range map[string]func(context.Context, Write) (uint64, error){
			"d.own":    b.Put,
			"d.shared": b.Shared("d.shared").Put,
		} {
			w := Write{Key: key, Value: longValue(key, 10_000)}
			b.RecheckOpen()
			restoreReads := s.Intercept(b.api+verbGet+b.stream(), func([]byte) []byte {
				return []byte(`{"error":{"code":500,"err_code":10118}}`) // the stream is offline
			})
			if _, err := put(t.Context(), w); !errors.Is(err, ErrUnknown) {
				t.Errorf("Put(%s) = %v, want ErrUnknown", key, err)
			}
			restoreReads()

			time.Sleep(replacedPagesTTL)
			if got := natstest.Must(b.Get(t.Context(), key))(t).Value; len(got) != len(w.Value) {
				t.Errorf("%s has %d bytes, want %d", key, len(got), len(w.Value))
			}
		}
	})
}
