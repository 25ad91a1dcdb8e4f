package consume

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// ownStates is the output of the group g if it has Config.State and no Config.Output.
var ownStates = Output{Stream: "fabstate_c_production_g", Progress: "fabstate.c_production.g"}

type total struct{ Orders int }

// countOrder counts a message, or deletes the state if the message says "close".
func countOrder(_ context.Context, m *Message, state *total) error {
	state.Orders++
	if string(m.Data) == "close" {
		*state = total{}
	}
	return nil
}

// withStates runs f with a deployment on one server, in fake time.
func withStates(t *testing.T, f func(t *testing.T, d *deployment)) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) { f(t, oneServerDeployment(t, s)) })
}

// stateOutput creates the stream BILLS, which can also have states.
func (d *deployment) stateOutput(tune ...func(*jetstream.StreamConfig)) Output {
	return d.bills(func(cfg *jetstream.StreamConfig) {
		cfg.Replicas = d.replicas
		cfg.AllowMsgTTL = true
		for _, f := range tune {
			f(cfg)
		}
	})
}

// A stateMember is a process that keeps states in the group g.
type stateMember struct {
	*process
	*Consumer
}

// joinWithState joins the group g with Config.State, and handles nothing yet.
func (d *deployment) joinWithState(pid string, cfg Config) *stateMember {
	d.t.Helper()
	cfg.State = true
	p := d.process(pid)
	return &stateMember{process: p, Consumer: natstest.Must(p.joinGroup(d.t, cfg))(d.t)}
}

// run calls HandleState until stop is called, or the test ends.
func (m *stateMember) run[T any](t *testing.T, f func(context.Context, *Message, *T) error) *stateMember {
	m.process.run(t, func(ctx context.Context) error { return m.HandleState(ctx, f) })
	return m
}

func (d *deployment) startWithState[T any](pid string, cfg Config, f func(context.Context, *Message, *T) error) *stateMember {
	d.t.Helper()
	return d.joinWithState(pid, cfg).run(d.t, f)
}

// order stores a message of a key, and returns its sequence.
func (d *deployment) order(key, data string) uint64 {
	d.t.Helper()
	return natstest.Must(d.js.Publish(natstest.Within(d.t, time.Minute), "orders."+key+".new", []byte(data)))(d.t).Sequence
}

// awaitState waits until a key has a stored state, and checks that it stays so.
func (m *stateMember) awaitState[T comparable](t *testing.T, key string, want T) {
	t.Helper()
	read := func() T { return natstest.Must(m.ReadState[T](natstest.Within(t, time.Minute), key))(t) }
	for began := time.Now(); read() != want && time.Since(began) < time.Minute; {
		time.Sleep(200 * time.Millisecond)
	}
	time.Sleep(2 * stateCommitInterval)
	if got := read(); got != want {
		t.Fatalf("the state of %.40q is %.80v, want %.80v", key, fmt.Sprint(got), fmt.Sprint(want))
	}
}

// awaitTotals waits until the keys of fixture.publish have so many orders each.
func (m *stateMember) awaitTotals(t *testing.T, keys, orders int) {
	t.Helper()
	var got map[string]total
	allAre := func() bool {
		got = natstest.Must(ListStates[total](natstest.Within(t, time.Minute), m.process.node, Config{Group: "g", JetStream: m.js}))(t)
		for i := range keys {
			if got[fmt.Sprint(i)].Orders != orders {
				return false
			}
		}
		return true
	}
	for began := time.Now(); !allAre() && time.Since(began) < 2*time.Minute; {
		time.Sleep(time.Second)
	}
	time.Sleep(2 * stateCommitInterval)
	if !allAre() {
		t.Fatalf("the states are %v, want %d keys with %d orders each", got, keys, orders)
	}
}

// storedStates counts the messages under the subjects of the states, including deletion markers.
func (d *deployment) storedStates(output Output) (n int) {
	d.t.Helper()
	filter := jetstream.WithSubjectFilter(consumerecord.AllStates(output.Progress))
	for _, count := range natstest.Must(natstest.Stream(d.t, d.js, output.Stream).Info(d.t.Context(), filter))(d.t).State.Subjects {
		n += int(count)
	}
	return n
}
