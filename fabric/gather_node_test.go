package fabric_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestGatherSilenceBusy: silence is that of those who are asked. A caller that takes its
// time over an answer hears the others all the same.
func TestGatherSilenceBusy(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer func() { cancel(); wg.Wait() }()
		for i, pid := range []string{"b", "c", "d"} {
			n := join(t, s, pid)
			wg.Go(func() {
				_ = n.Handle(ctx, 1, func(context.Context, *fabric.Message) ([]byte, error) {
					time.Sleep(time.Duration(i) * 2 * time.Second) // fake
					return nil, nil
				})
			})
		}
		await(t, a, "a", "b", "c", "d")
		for range 20 {
			answers := 0
			for m, err := range a.Gather(ctx, fabric.Query{Silence: 3 * time.Second}, nil) {
				natstest.Check(t, err)
				if m.From == "b" {
					time.Sleep(3500 * time.Millisecond)
				}
				answers++
			}
			if answers != 3 {
				t.Fatalf("%d answers, want 3: nobody was silent for 3 s", answers)
			}
		}
	})
}
