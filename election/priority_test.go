package election_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A succession is a leader of priority 0 whose term is about to end.
type succession struct {
	server *natstest.Server
	node   *fabric.Node
	link   *natstest.Link
	term   *election.Term
}

// The preferred candidate is 100 ms further from the server, in each direction, than a spare one.
func TestPriorityWinsFromADistance(t *testing.T) {
	natstest.Gate(t)
	for name, endTerm := range map[string]func(*testing.T, succession){
		"resignation": func(t *testing.T, s succession) { resign(t, s.term) },
		"leave":       func(t *testing.T, s succession) { leave(t, s.node) },
		"crash":       func(_ *testing.T, s succession) { crash(s.node, s.link) },
		"the leader campaigns again": func(t *testing.T, s succession) {
			resign(t, s.term)
			campaignInBackground(t, electionWithPriority(t, s.node, 0, false))
		},
		"a candidate arrives after a crash": func(t *testing.T, s succession) {
			crash(s.node, s.link)
			campaignInBackground(t, electionWithPriority(t, join(t, s.server, "late"), 99, false))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withOneAndManyElections(t, func(t *testing.T, s *natstest.Server, load electionLoad) {
				spare := electionWithPriority(t, join(t, s, "spare"), 0, false)
				node, link := joinLink(t, s, "leader")
				term := campaign(t, electionWithPriority(t, node, 0, false))
				distant := s.Link()
				preferred := join(t, s, "preferred", func(c *fabric.Config) {
					c.NATS = []nats.Option{nats.InProcessServer(distant)}
				})
				load(preferred, distant)
				distant.Delay(200 * time.Millisecond)
				campaignInBackground(t, spare)
				campaignInBackground(t, electionWithPriority(t, preferred, 100, false))
				time.Sleep(2 * time.Second)

				endTerm(t, succession{s, node, link, term})
				time.Sleep(2 * ttl)
				if got, err := spare.Leader(t.Context()); got.PID != "preferred" {
					t.Errorf("the next leader is %q (%v), want preferred", got.PID, err)
				}
			})
		})
	}
}

// A successor waits only for a higher priority that may still be there.
func TestSuccessorWaitsOnlyForHigherPriorities(t *testing.T) {
	natstest.Gate(t)
	for name, tt := range map[string]struct {
		own, other int
		crashes    bool // otherwise the other candidate leaves
		want       time.Duration
	}{
		"no priorities":             {0, 0, true, 0},
		"equal priorities":          {-1, -1, true, 0},
		"the highest priority":      {2, 1, true, 0},
		"a higher one has left":     {0, 1, false, 0},
		"a higher one just crashed": {0, 1, true, time.Second},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			term := campaign(t, electionWithPriority(t, join(t, s, "a"), 0, false))
			next := campaignInBackground(t, electionWithPriority(t, join(t, s, "b"), tt.own, false))
			other, link := joinLink(t, s, "c")
			go electionWithPriority(t, other, tt.other, false).Campaign(t.Context())
			time.Sleep(time.Second)
			if tt.crashes {
				crash(other, link)
			} else {
				leave(t, other)
			}
			time.Sleep(time.Second)

			began := time.Now()
			resign(t, term)
			resign(t, <-next)
			if took := time.Since(began); took < tt.want || took > tt.want+20*time.Millisecond {
				t.Errorf("the succession took %v, want %v", took, tt.want)
			}
		})
	}
}
