package status_test

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// BenchmarkElections reads a fabric with 10,000 elections, half of which have a leader.
func BenchmarkElections(b *testing.B) {
	const elections = 10_000
	s := natstest.Start(b)
	node, err := fabric.Join(b.Context(), fabric.Config{Cluster: "c", PID: "a", URL: s.URL(), Lease: time.Minute})
	if err != nil {
		b.Fatal(err)
	}
	defer node.Leave(context.Background())
	nc := s.Connect()
	for i := range elections {
		r := lease.ClaimRecord{Key: lease.KeyElection(fmt.Sprint("e", i)), State: []string{"held", "released"}[i%2], PID: "a", Inc: node.Incarnation(), Term: 1}
		data, _ := json.Marshal(r)
		if _, err := nc.RequestMsg(&nats.Msg{Subject: "$KV.fab_c_production." + r.Key, Data: data, Header: nats.Header{"Fab-Guard": {"0"}}}, time.Minute); err != nil {
			b.Fatal(err)
		}
	}
	for b.Loop() {
		if f, err := status.Read(b.Context(), status.Config{Conn: nc, Cluster: "c"}); err != nil || len(f.Elections) != elections {
			b.Fatal(err)
		}
	}
}

// BenchmarkStatus reads a fabric with and without the members' vitals, and as it was in the past.
func BenchmarkStatus(b *testing.B) {
	for _, members := range []int{100, 1000} {
		s := natstest.Start(b)
		nodes := make([]*fabric.Node, members)
		var wg sync.WaitGroup
		turn := make(chan struct{}, 32)
		for i := range nodes {
			turn <- struct{}{}
			wg.Go(func() {
				defer func() { <-turn }()
				var err error
				nodes[i], err = fabric.Join(b.Context(), fabric.Config{
					Cluster: "c", PID: fabric.PID(fmt.Sprint("web-", i)), URL: s.URL(), Lease: 15 * time.Second,
				})
				if err != nil {
					b.Error(err)
				}
			})
		}
		if wg.Wait(); b.Failed() {
			return
		}
		if _, err := nodes[0].AwaitMembers(b.Context(), members); err != nil {
			b.Fatal(err)
		}
		time.Sleep(2 * time.Second) // the recorder may be behind
		run := func(name string, read func() (*status.Fabric, error)) {
			b.Run(fmt.Sprintf("%s/%d", name, members), func(b *testing.B) {
				for b.Loop() {
					f, err := read()
					if err != nil {
						b.Fatal(err)
					}
					if len(f.Members) != members {
						b.Fatalf("%d members, want %d", len(f.Members), members)
					}
				}
			})
		}
		run("Read", func() (*status.Fabric, error) { return status.Read(b.Context(), status.Config{Node: nodes[0]}) })
		run("Ask", func() (*status.Fabric, error) {
			return status.Read(b.Context(), status.Config{Node: nodes[0], Ask: 5 * time.Second})
		})
		now := time.Now()
		run("At", func() (*status.Fabric, error) { return status.At(b.Context(), now, status.Config{Node: nodes[0]}) })
		for _, n := range nodes {
			wg.Go(func() { n.Leave(context.Background()) })
		}
		wg.Wait()
	}
}
