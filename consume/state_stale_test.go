package consume

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
)

const deposedServer = 2

// A staleScene has three servers, one of which replies as the leader of the states although it has
// been replaced. That server lacks the last message of the key ada.
type staleScene struct {
	*deployment
	cfg     Config
	deposed jetstream.JetStream // a client of that server
}

// withStaleScene lets a member count the messages of ada, and deposes the leader before the last
// one. The member has stopped when f is called. Without hasOutput, the group has its own stream.
func withStaleScene(t *testing.T, hasOutput bool, messages []string, f func(t *testing.T, s *staleScene)) {
	natstest.Medium(t)
	withCluster(t, func(t *testing.T, b *clusterFixture) {
		d := &deployment{fixture: b.fixture, replicas: 3, url: memcluster.URLs, newLink: func() (*natstest.Link, []nats.Option) {
			link := b.cluster.Link(0)
			return link.Link, link.Options()
		}}
		s := &staleScene{deployment: d, deposed: natstest.JetStream(t, b.cluster.Connect(deposedServer))}
		if hasOutput {
			s.cfg.Output = d.stateOutput()
		}

		var want total
		count := func(m *stateMember, data string) {
			d.order("ada", data)
			natstest.Check(t, countOrder(t.Context(), &Message{Data: []byte(data)}, &want))
			m.awaitState(t, "ada", want)
		}
		first := d.startWithState("first", s.cfg, countOrder)
		for _, data := range messages[:len(messages)-1] {
			count(first, data)
		}
		first.stop()

		b.cluster.MoveLeaders(deposedServer)
		time.Sleep(2 * time.Second) // the leaders hear from their followers
		b.cluster.Depose(deposedServer)
		defer b.cluster.Heal()

		// This is the batch of an owner, which spares the test a consumer on the deposed server.
		seq := d.order("ada", messages[len(messages)-1])
		natstest.Check(t, countOrder(t.Context(), &Message{Data: []byte(messages[len(messages)-1])}, &want))
		s.storeAsOwner(first, seq, want)
		f(t, s)
	})
}

// storeAsOwner stores the state of ada, and a cursor that covers the message seq.
func (s *staleScene) storeAsOwner(former *stateMember, seq uint64, state total) {
	t, output := s.t, former.cfg.Output
	natstest.Must(s.js.Publish(t.Context(), consumerecord.StateSubject(output.Progress, "ada"), fmt.Appendf(nil, `{"Orders":%d}`, state.Orders)))(t)

	subject := consumerecord.OutputSubject(output.Progress, partitionOf("ada", consumerecord.DefaultPartitions))
	last := natstest.Must(streamClient{former.process.node, s.js, output.Stream}.getMsg(t.Context(), map[string]any{"last_by_subj": subject}))(t)
	cursor, _ := consumerecord.ParseOutputCursor(last.Data)
	cursor.Stream += consumerecord.StateSuffix
	cursor.SetPosition(seq, nil)
	natstest.Must(s.js.Publish(t.Context(), subject, natstest.Must(json.Marshal(cursor))(t)))(t)
}

// A detour is a client whose connection leads to the deposed server for as long as active is set.
type detour struct {
	jetstream.JetStream
	deposed *nats.Conn
	active  *atomic.Bool
}

func (d detour) Conn() *nats.Conn {
	if d.active.Load() {
		return d.deposed
	}
	return d.JetStream.Conn()
}

// startWithStaleRead starts a member whose first read of a state is answered by the deposed server.
// The result returns the state that the first handler has got.
func (s *staleScene) startWithStaleRead(f func(context.Context, *Message, *total) error) (m *stateMember, firstSeen func() total) {
	m = s.joinWithState("second", s.cfg)
	var active atomic.Bool
	active.Store(true)
	stale := detour{JetStream: m.js, deposed: s.deposed.Conn(), active: &active}
	m.states.client.js = stale

	seen := make(chan total, 1)
	m.run(s.t, func(ctx context.Context, msg *Message, state *total) error {
		if active.Swap(false) {
			seen <- *state
		}
		return f(ctx, msg, state)
	})
	return m, func() total { return natstest.Await(s.t, "the first handler", seen) }
}

func checkFirstSeen(t *testing.T, got, want total) {
	t.Helper()
	if got != want {
		t.Fatalf("the first handler has got %v, want %v", got, want)
	}
}

func TestReadStateRefusesADeposedLeader(t *testing.T) {
	withStaleScene(t, false, []string{"", ""}, func(t *testing.T, s *staleScene) {
		node, cfg := s.process("reader").node, Config{Group: "g", JetStream: s.deposed}
		time.Sleep(maxLeaderLag)
		plain, err := streamClient{node, s.deposed, ownStates.Stream}.readState(t.Context(), consumerecord.StateSubject(ownStates.Progress, "ada"))
		if err != nil || string(plain.data) != `{"Orders":1}` {
			t.Fatalf("a plain read gives %s, %v, want the old state", plain.data, err)
		}

		if got, err := ReadState[total](natstest.Within(t, 3*time.Second), node, cfg, "ada"); err == nil {
			t.Errorf("ReadState on the deposed server = %v, want an error", got)
		}
		if got, err := ListStates[total](natstest.Within(t, time.Second), node, cfg); err == nil {
			t.Errorf("ListStates on the deposed server = %v, want an error", got)
		}
		if got, err := ReadState[total](t.Context(), node, Config{Group: "g"}, "ada"); err != nil || got.Orders != 2 {
			t.Errorf("ReadState on another server = %v, %v, want 2 orders", got, err)
		}
	})
}

func TestStaleStateIsNotPublished(t *testing.T) {
	withStaleScene(t, true, []string{"", ""}, func(t *testing.T, s *staleScene) {
		s.order("ada", "report")
		_, firstSeen := s.startWithStaleRead(func(_ context.Context, m *Message, state *total) error {
			m.Publish("bills.of.ada", fmt.Append(nil, state.Orders))
			return nil
		})
		checkFirstSeen(t, firstSeen(), total{1})

		time.Sleep(30 * time.Second)
		if got := s.stored("bills.of.ada"); !slices.Equal(got, []string{"2"}) {
			t.Errorf("the outputs are %q, want one with the current state", got)
		}
	})
}

func TestStaleDeletionIsNotBuiltOn(t *testing.T) {
	withStaleScene(t, true, []string{"", "close", ""}, func(t *testing.T, s *staleScene) {
		s.order("ada", "")
		m, firstSeen := s.startWithStaleRead(countOrder)
		checkFirstSeen(t, firstSeen(), total{})

		m.awaitState(t, "ada", total{2})
	})
}

func TestStaleStateFailsNoMessage(t *testing.T) {
	for name, result := range map[string]error{"skip": ErrPermanent, "postpone": Postpone(time.Hour)} {
		t.Run(name, func(t *testing.T) {
			withStaleScene(t, true, []string{"", ""}, func(t *testing.T, s *staleScene) {
				s.order("ada", "")
				m, firstSeen := s.startWithStaleRead(func(ctx context.Context, m *Message, state *total) error {
					if state.Orders < 2 {
						return result
					}
					return countOrder(ctx, m, state)
				})
				checkFirstSeen(t, firstSeen(), total{1})

				m.awaitState(t, "ada", total{3})
			})
		})
	}
}

func TestDirectGetOfAnOldReplicaIsDropped(t *testing.T) {
	withStaleScene(t, false, []string{"", ""}, func(t *testing.T, s *staleScene) {
		node, part := s.process("reader").node, partitionOf("ada", consumerecord.DefaultPartitions)
		query := map[string]any{"last_by_subj": consumerecord.OutputSubject(ownStates.Progress, part)}
		cursor := natstest.Must(streamClient{node, s.js, ownStates.Stream}.getMsg(t.Context(), query))(t)

		// The deposed server passes most requests on to the replicas that it cannot reach.
		results := func(cursorSeq uint64) (accepted int) {
			var calls []<-chan bool
			for range 60 {
				f := &stateFetcher{client: streamClient{node, s.deposed, ownStates.Stream}, progress: ownStates.Progress, sem: make(chan struct{}, 1)}
				calls = append(calls, natstest.Go(func() bool {
					_, ok := f.fetch(t.Context(), consumerecord.StateSubject(ownStates.Progress, "ada"), part, cursorSeq)
					return ok
				}))
			}
			for _, done := range calls {
				if <-done {
					accepted++
				}
			}
			return accepted
		}

		if results(0) == 0 {
			t.Fatal("the deposed server replies to no direct get")
		}
		if got := results(cursor.Seq); got != 0 {
			t.Errorf("%d replies without the newest cursor were accepted, want none", got)
		}
	})
}
