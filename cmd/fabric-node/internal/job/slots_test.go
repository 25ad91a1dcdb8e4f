package job

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Only the head of a long queue campaigns for the slots, because each campaign reacts to every handover. The slots still
// go to the highest priority first, and none stays free.
func TestOnlyTheHeadOfTheQueueCampaigns(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const callers, slots, urgent = 14, 2, 13
		const work = 2 * time.Second
		var first []*election.Election
		started := make(chan int, callers)
		var wg sync.WaitGroup
		began := time.Now()
		for i := range callers {
			cfg := election.Config{Priority: i / urgent}
			node := natstest.Must(fabric.Join(t.Context(), fabric.Config{
				Cluster: "c", PID: fabric.PID(fmt.Sprint("p", i)), Meta: electionrecord.LimitMeta("x", slots, cfg.Priority), NATS: []nats.Option{nats.InProcessServer(s.Link())},
			}))(t)
			var elections []*election.Election
			for n := range slots {
				cfg.Name = electionrecord.SlotElection("x", n+1)
				elections = append(elections, natstest.Must(election.New(node, cfg))(t))
			}
			first = append(first, elections[0])
			wg.Go(func() {
				defer node.Leave(context.WithoutCancel(t.Context()))
				if _, _, err := awaitSlot(t.Context(), node, elections); err != nil {
					t.Error(err)
				}
				started <- i
				time.Sleep(max(work, time.Until(began.Add(2*work))))
			})
		}
		time.Sleep(time.Until(began.Add(3 * work / 2)))
		campaigning := 0
		for _, e := range first {
			if e.State() == election.Follower {
				campaigning++
			}
		}
		if want := spareCampaigners + 1; campaigning > want {
			t.Errorf("%d of %d processes campaign, want at most %d", campaigning, callers, want)
		}
		wg.Wait()
		close(started)
		var order []int
		for i := range started {
			order = append(order, i)
		}
		if took := time.Since(began); slices.Index(order, urgent) >= 2*slots || took > (callers/slots+1)*work+time.Second {
			t.Errorf("the commands started in the order %v, and took %v", order, took)
		}
	})
}
