package fabric_test

import (
	"context"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

// A joinFunc joins a node over a network path of its own.
type joinFunc func(pid string, tune ...func(*fabric.Config)) (*fabric.Node, *natstest.Link)

func joinerFor(t *testing.T, s *natstest.Server) joinFunc {
	return func(pid string, tune ...func(*fabric.Config)) (*fabric.Node, *natstest.Link) {
		return joinLink(t, s, pid, tune...)
	}
}

// onOneServerAndOnThree runs f in fake time on both. On three servers, each node connects to
// another server than the node before it.
func onOneServerAndOnThree(t *testing.T, f func(t *testing.T, join joinFunc)) {
	natstest.RunBubble(t, "one server", func(t *testing.T, s *natstest.Server) {
		f(t, joinerFor(t, s))
	})

	t.Run("three servers", func(t *testing.T) {
		natstest.Long(t)
		memcluster.Bubble(t, func(t *testing.T, c *memcluster.Cluster) {
			joined := 0
			f(t, func(pid string, tune ...func(*fabric.Config)) (*fabric.Node, *natstest.Link) {
				link := c.Link(joined % memcluster.Size)
				joined++
				cfg := fabric.Config{
					Cluster: "c", PID: fabric.PID(pid), Lease: 5 * time.Second,
					URL: memcluster.URLs, NATS: link.Options(), Logger: natstest.Logger(t, pid),
				}
				for _, change := range tune {
					change(&cfg)
				}

				n := natstest.Must(fabric.Join(within(t, time.Minute), cfg))(t)
				t.Cleanup(func() { n.Leave(within(t, time.Second)) }) // fails if its link is still cut
				return n, link.Link
			})
		})
	})
}

// logHandledSlowly is logHandled for a handler that needs the given time for each message.
func logHandledSlowly(t *testing.T, n *fabric.Node, each time.Duration) *idLog {
	l := new(idLog)
	go n.Handle(t.Context(), 1, func(_ context.Context, m *fabric.Message) ([]byte, error) {
		l.add(m.ID)
		select {
		case <-time.After(each):
		case <-t.Context().Done():
		}
		return nil, nil
	})
	return l
}

// breakAround runs f while link loses what the server sends, and then breaks its connections.
func breakAround(link *natstest.Link, f func()) {
	link.CutReplies()
	f()
	time.Sleep(10 * time.Millisecond)
	link.Kill()
	link.Heal()
}
