package balance_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// Each of the two members of the group has one of these keys.
const keyOfStayer, keyOfLeaver = "a", "b"

// A leaver is a node that is about to leave, and its membership in the group carts.
type leaver struct {
	node     *fabric.Node
	carts    *balance.Group
	onRevoke func(context.Context) // may be nil
}

func joinCarts(t *testing.T, s *natstest.Server, pid fabric.PID) *leaver {
	t.Helper()
	cfg := fabric.Config{Cluster: "c", PID: pid, Conn: s.Connect(), FinishTimeout: time.Second}
	l := &leaver{node: natstest.Must(fabric.Join(t.Context(), cfg))(t)}
	t.Cleanup(func() { l.node.Leave(context.Background()) })

	l.carts = natstest.Must(balance.Join(t.Context(), l.node, balance.Config{
		Group: "carts", Partitions: 2, Mode: balance.StrictIndex,
		OnRequest: func(context.Context, *fabric.Message) ([]byte, error) { return nil, nil },
		OnRevoke: func(ctx context.Context, _ []int) {
			if l.onRevoke != nil {
				l.onRevoke(ctx)
			}
		},
	}))(t)
	return l
}

// newLeaver returns the second member of a group of two.
func newLeaver(t *testing.T, s *natstest.Server) *leaver {
	t.Helper()
	joinCarts(t, s, "stayer")
	l := joinCarts(t, s, "leaver")
	time.Sleep(time.Second)
	if got := l.carts.Partitions().Owner(keyOfLeaver); got != "leaver" {
		t.Fatalf("the owner of %s is %q, want leaver", keyOfLeaver, got)
	}
	return l
}

// askedToFinish calls f with the context of each kind of work on l, once that is asked to finish.
func (l *leaver) askedToFinish(t *testing.T, s *natstest.Server, f func(ctx context.Context, kind string)) (kinds int) {
	finish := func(ctx context.Context, kind string) error {
		<-ctx.Done()
		f(ctx, kind)
		return nil
	}
	ctx := t.Context()
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)

	leader := natstest.Must(election.New(l.node, election.Config{Name: "e"}))(t)
	wg.Go(func() {
		leader.Lead(ctx, func(ctx context.Context, _ *election.Term) error { return finish(ctx, "Lead") })
	})

	locker := natstest.Must(lock.New(l.node, lock.Config{}))(t)
	wg.Go(func() {
		locker.Do(ctx, "l", func(ctx context.Context, _ *lock.Lock) error { return finish(ctx, "Do") })
	})

	wg.Go(func() {
		balance.Run(ctx, l.node, balance.Config{Group: "other", Mode: balance.Overlap}, func(ctx context.Context, _ *balance.Task) error { return finish(ctx, "Run") })
	})

	js := natstest.JetStream(t, s.Connect())
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	consumer := natstest.Must(consume.Join(ctx, l.node, consume.Config{Stream: "ORDERS", Group: "billing"}))(t)
	wg.Go(func() {
		consumer.Handle(ctx, func(ctx context.Context, _ *consume.Message) error { return finish(ctx, "Handle") })
	})
	natstest.Must(js.Publish(ctx, "orders.1", nil))(t)

	time.Sleep(2 * time.Second)
	return 4
}

// The first requests are sent at once, and the last long after the member has left the group.
func TestFinishingWorkSendsRequests(t *testing.T) {
	natstest.Medium(t)
	for name, leave := range map[string]func(*fabric.Node, context.Context) error{
		"Leave": (*fabric.Node).Leave,
		"Drain": (*fabric.Node).Drain,
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			l := newLeaver(t, s)
			finished := make(chan string, 10)
			request := func(ctx context.Context, kind, key string) {
				if _, err := l.carts.Request(fabric.Held(ctx), key, nil); err != nil {
					t.Errorf("request of %s for the key %s: %v", kind, key, err)
				}
			}
			kinds := l.askedToFinish(t, s, func(ctx context.Context, kind string) {
				request(ctx, kind, keyOfLeaver)
				time.Sleep(time.Second)
				request(ctx, kind, keyOfStayer)
				finished <- kind
			})
			l.onRevoke = func(ctx context.Context) {
				request(ctx, "OnRevoke", keyOfStayer)
				finished <- "OnRevoke"
			}

			natstest.Check(t, leave(l.node, natstest.Within(t, time.Minute)))
			if got, want := len(finished), kinds+1; got != want {
				t.Errorf("%d kinds of work have finished, want %d", got, want)
			}
		})
	}
}

// A request for the member's own key could only time out, because the key moves after OnRevoke.
func TestOnRevokeSendsRequestsWhileMemberLeaves(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		l := newLeaver(t, s)
		errs := map[string]error{}
		l.onRevoke = func(ctx context.Context) {
			for _, key := range []string{keyOfStayer, keyOfLeaver} {
				_, errs[key] = l.carts.Request(ctx, key, nil)
			}
		}

		natstest.Check(t, l.carts.Leave(natstest.Within(t, time.Second)))
		if err := errs[keyOfStayer]; err != nil {
			t.Errorf("request for another member's key: %v", err)
		}
		if err := errs[keyOfLeaver]; !errors.Is(err, balance.ErrClosed) {
			t.Errorf("request for the own key = %v, want ErrClosed", err)
		}
	})
}

// Nobody could take over the key, so waiting for an owner would only delay Leave.
func TestRequestOfLastMemberFailsAtOnce(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		l := joinCarts(t, s, "leaver")
		l.askedToFinish(t, s, func(ctx context.Context, kind string) {
			<-l.carts.Context().Done() // until then, the member still serves the key
			if _, err := l.carts.Request(fabric.Held(ctx), keyOfLeaver, nil); !errors.Is(err, fabric.ErrClosed) {
				t.Errorf("request of %s = %v, want fabric.ErrClosed", kind, err)
			}
		})
		natstest.Check(t, l.node.Leave(natstest.Within(t, time.Second)))
	})
}
