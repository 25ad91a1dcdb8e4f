package fabric_test

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestThousandsOfMembers: a fabric has room for more members than a record in JSON. One who comes
// then, and a coordinator that leaves, are seen as soon as in a small fabric.
func TestThousandsOfMembers(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		if natstest.Race {
			t.Skip("SKIPPED: it takes a minute with the race detector, and MixedMany covers the same code")
		}
		const crowd = 6000
		a, b := join(t, s, "a.host"), join(t, s, "b")
		nc := s.Connect()
		for i := range crowd {
			stuff(t, nc, fmt.Sprintf("shop-7d9f8b6c5-%05x", i*7919%(1<<20)), "")
		}
		if _, err := b.AwaitMembers(within(t, 10*time.Second), crowd+2); err != nil {
			t.Fatalf("%d members: %v", len(b.View().Members), err)
		}
		bucket := kv.New(nc, kv.Config{Name: "fab_c_production", Logger: slog.New(slog.DiscardHandler)})
		e, err := bucket.Get(t.Context(), "v.members")
		if err != nil || e.Pages == 0 || len(e.Value) > kv.MaxRecord/3 {
			t.Fatalf("the view's record has %d bytes in %d pages, %v", len(e.Value), e.Pages, err)
		}
		time.Sleep(5 * time.Second)
		for _, pid := range []fabric.PID{"c", "a.host"} {
			began := time.Now()
			if pid == "c" {
				join(t, s, "c")
			} else {
				leave(t, a)
			}
			for c := range b.Changes(within(t, 10*time.Second)) {
				if c.Member.PID == pid && (c.Kind == fabric.Left) == (pid != "c") {
					break
				}
			}
			if took := time.Since(began); took > 300*time.Millisecond {
				t.Errorf("a change of %s, one among thousands, is seen after %v", pid, took)
			}
		}
	})
}
