package backup

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The default backup of a busy group has its states, and they fit the restored input.
func TestBackupOfRunningStates(t *testing.T) {
	natstest.Medium(t)
	cfg := consume.Config{Stream: "ORDERS", Group: "billing", KeyToken: 2, State: true}
	step := func(orders *int, data []byte) {
		*orders++
		if string(data) == "close" {
			*orders = 0
		}
	}
	withFabric(t, func(t *testing.T, s *site) {
		// count runs a member while f runs, and returns the states that are stored afterwards.
		count := func(f func()) map[string]int {
			node := s.join("counter")
			defer node.Leave(s.ctx())
			c := natstest.Must(consume.Join(s.ctx(), node, cfg))(t)
			ctx, stop := context.WithCancel(t.Context())
			done := natstest.Go(func() error {
				return c.HandleState(ctx, func(_ context.Context, m *consume.Message, orders *int) error {
					step(orders, m.Data)
					return nil
				})
			})
			f()
			stop()
			<-done
			return natstest.Must(consume.ListStates[int](s.ctx(), node, cfg))(t)
		}

		s.create(jetstream.StreamConfig{Name: "ORDERS"}, 0)
		var file []byte
		count(func() {
			ordering, stop := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			defer wg.Wait()
			defer stop()
			wg.Go(func() {
				for n := 0; pause.For(ordering, 20*time.Millisecond) == nil; n++ {
					data := "order"
					if n%11 == 0 {
						data = "close"
					}
					s.js.Publish(ordering, fmt.Sprint("ORDERS.k", n%7), []byte(data))
				}
			})
			time.Sleep(1500 * time.Millisecond)

			link := s.server.Link()
			link.Delay(10 * time.Millisecond) // so that many batches are stored during the backup
			src := s.source()
			src.Client.Conn = s.server.Connect(nats.InProcessServer(link))
			file = s.save(src)
		})

		s.loseAndRestore(file)
		got := count(func() { time.Sleep(30 * time.Second) })

		want := map[string]int{}
		for _, m := range s.messages("ORDERS", 0) {
			key := strings.TrimPrefix(m.Subject, "ORDERS.")
			orders := want[key]
			step(&orders, m.Data)
			want[key] = orders
		}
		maps.DeleteFunc(want, func(_ string, orders int) bool { return orders == 0 })
		if len(want) == 0 || !maps.Equal(got, want) {
			t.Errorf("the states are %v, want %v", got, want)
		}
	})
}

// After a restore, the group still knows which of two releases is the later one.
func TestBackupRestoresTheShapesOfStates(t *testing.T) {
	natstest.Medium(t)
	type former struct{ Cents int }
	type later struct{ Cents, Points int }
	settle := func(a *former) { a.Cents = 0 }
	withFabric(t, func(t *testing.T, s *site) {
		s.create(jetstream.StreamConfig{Name: "ORDERS"}, 0)
		runRelease(s, settle)
		runRelease(s, func(a *later) { *a = later{Cents: 500, Points: 5} })

		s.loseAndRestore(s.save(s.source()))
		got := runRelease(s, settle)

		if want := `{"Cents":500,"Points":5}`; got != want {
			t.Errorf("the former release has left the state %q, want %s", got, want)
		}
	})
}

// runRelease gives a member of the group billing one message, and returns the state of its key.
func runRelease[T any](s *site, change func(*T)) string {
	t := s.t
	cfg := consume.Config{Stream: "ORDERS", Group: "billing", KeyToken: 2, State: true}
	node := s.join("member")
	defer node.Leave(s.ctx())
	natstest.Must(s.js.Publish(s.ctx(), "ORDERS.ada", nil))(t)

	var called atomic.Bool
	c := natstest.Must(consume.Join(s.ctx(), node, cfg))(t)
	c.HandleState(natstest.Within(t, 30*time.Second), func(_ context.Context, _ *consume.Message, state *T) error {
		called.Store(true)
		change(state)
		return nil
	})
	if !called.Load() {
		t.Fatal("the handler was not called")
	}
	return string(natstest.Must(consume.ReadState[json.RawMessage](s.ctx(), node, cfg, "ada"))(t))
}
