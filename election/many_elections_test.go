package election_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// An electionLoad gives a node the other elections that a variant of a test calls for.
type electionLoad func(n *fabric.Node, link *natstest.Link)

// withOneAndManyElections runs the test of a guarantee twice, because a node watches many elections
// in another way than a few. In the first run, load does nothing.
func withOneAndManyElections(t *testing.T, test func(t *testing.T, s *natstest.Server, load electionLoad)) {
	t.Helper()
	natstest.RunBubble(t, "one election", func(t *testing.T, s *natstest.Server) {
		test(t, s, func(*fabric.Node, *natstest.Link) {})
	})
	t.Run("1000 elections", func(t *testing.T) {
		natstest.Gate(t)
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			test(t, s, func(n *fabric.Node, link *natstest.Link) { winManyElections(t, n, link) })
		})
	})
}

// winManyElections makes n win 1,000 elections, most of them at once as in a deploy, and delays its
// link. It returns while n reads the changed claims one by one, which goes on for over a lease.
func winManyElections(t *testing.T, n *fabric.Node, link *natstest.Link) {
	t.Helper()
	const before, all, roundTrip = 50, 1000, 15 * time.Millisecond
	const maxResyncInterval = kv.Reread * 6 / 5
	win := func(first, end int) {
		natstest.Check(t, kv.Each(t.Context(), end-first, func(ctx context.Context, i int) error {
			e, err := election.New(n, election.Config{Name: fmt.Sprint("other", first+i)})
			if err == nil {
				_, err = e.Campaign(ctx)
			}
			return err
		}))
	}

	win(0, before)
	time.Sleep(3 * maxResyncInterval) // the first resyncs read all keys instead of the changes
	win(before, all)
	link.Delay(roundTrip)
	time.Sleep(maxResyncInterval)
}
