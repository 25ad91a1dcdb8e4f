package fabric

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestJoinTogether: two or three that join a new or an old fabric at about the same time see each other within
// a tenth of a second after the last of them began.
func TestJoinTogether(t *testing.T) {
	const most, trip = 100 * time.Millisecond, 100 * time.Microsecond
	for _, size := range []int{2, 3} {
		for _, apart := range []time.Duration{0, 5 * trip, 10 * trip, 20 * trip, 200 * trip, 600 * trip} {
			natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
				for _, fabric := range []string{"new", "old"} {
					took, nodes := make([]time.Duration, size), make([]*Node, size)
					began := time.Now().Add(time.Duration(size-1) * apart)
					var wg sync.WaitGroup
					for i := range size {
						link := s.Link()
						link.Delay(trip << (2 * i)) // the later one is the slower one, too
						wg.Go(func() {
							time.Sleep(time.Duration(i) * apart)
							n, err := Join(t.Context(), Config{Cluster: "c", PID: PID(fmt.Sprint("n", i)), NATS: []nats.Option{nats.InProcessServer(link)}})
							if err == nil {
								_, err = n.AwaitMembers(t.Context(), size)
							}
							if err != nil {
								t.Error(err)
							}
							took[i], nodes[i] = time.Since(began), n
						})
					}
					wg.Wait()
					if slices.Max(took) > most {
						t.Errorf("%d that join a %s fabric, %v apart, see each other after %v", size, fabric, apart, took)
					}
					for _, n := range nodes {
						if n != nil {
							natstest.Check(t, n.Leave(t.Context()))
						}
					}
					time.Sleep(10 * time.Second)
				}
			})
		}
	}
}
