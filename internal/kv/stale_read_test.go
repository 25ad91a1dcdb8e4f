package kv

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A deposed server may still return a head whose pages its successor has deleted. The record must
// not count as deleted meanwhile.
func TestMissingPagesInTheStaleWindow(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := openWithPages(t, s, "a"), openWithPages(t, s, "b")
		mustPut(t, a, Write{Key: "d.x", Value: longValue("x", 10_000)})
		a.pages.deleteUnguarded(pages(t, a)[0])
		time.Sleep(10 * time.Millisecond)
		b.replicated.Store(true)

		if e, err := b.Get(natstest.Within(t, 20*time.Second), "d.x"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Get within the stale window = %d bytes, %v, want a timeout", len(e.Value), err)
		}
		if e, err := b.Get(natstest.Within(t, MaxStaleTime), "d.x"); err != nil || e.Value != nil {
			t.Errorf("Get after the stale window = %d bytes, %v, want no value", len(e.Value), err)
		}
	})
}
