package status_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// followedTerms are the elections in which a follower has seen a term begin, and its last error.
type followedTerms struct {
	elections []string
	err       error
}

// followTerms follows the history for at most a minute.
func followTerms(t *testing.T, nc *nats.Conn) <-chan followedTerms {
	ctx := natstest.Within(t, time.Minute)
	cfg := status.Config{Conn: nc, Cluster: "shop", Follow: true}
	return natstest.Go(func() (seen followedTerms) {
		for e, err := range status.History(ctx, time.Now().Add(-time.Hour), cfg) {
			seen.err = err
			if e.Type == status.Leader && e.PID != "" {
				seen.elections = append(seen.elections, e.Name)
			}
		}
		return seen
	})
}

func TestFollowerSeesEachTermOnceAfterAReconnect(t *testing.T) {
	natstest.Medium(t)
	for _, tt := range []struct {
		name          string
		replaced      bool
		before, after int // terms
	}{
		{name: "the same history", before: 2, after: 2},
		{name: "a shorter history", replaced: true, before: 10, after: 1},
		{name: "a longer history", replaced: true, before: 3, after: 10},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			var want []string
			leadTerms := func(pid fabric.PID, n int) {
				node := join(t, s.Link(), pid)
				time.Sleep(3 * time.Second) // the recorder is created in the background
				for i := range n {
					name := fmt.Sprint(pid, "-", i)
					lead(t, node, name)
					want = append(want, name)
				}
				natstest.Check(t, node.Leave(t.Context()))
			}
			leadTerms("a", tt.before)
			link := s.Link()
			followed := followTerms(t, s.Connect(link.Options()...))
			time.Sleep(2 * time.Second)

			link.Sever()
			if tt.replaced {
				js := natstest.JetStream(t, s.Connect())
				natstest.DeleteStream(t, js, "fab_shop_production_history")
				natstest.DeleteStream(t, js, "KV_fab_shop_production")
			}
			leadTerms("b", tt.after)
			link.Heal()

			if got := <-followed; !slices.Equal(got.elections, want) {
				t.Errorf("got %q and %v, want %q", got.elections, got.err, want)
			}
		})
	}
}

func TestFollowerEndsWithItsConnection(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s.Link(), "a")
		time.Sleep(time.Second) // the recorder is created in the background
		nc := s.Connect()
		followed := followTerms(t, nc)
		time.Sleep(2 * time.Second)

		nc.Close()
		got := natstest.AwaitWithin(t, 2*time.Second, "the end of the follower", followed)
		if !errors.Is(got.err, fabric.ErrConnClosed) {
			t.Errorf("got %v, want ErrConnClosed", got.err)
		}
	})
}
