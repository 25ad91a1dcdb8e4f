package topics

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

const guest fabric.PID = "guest"

var topicNames = []string{"busy", "orders.created", "prices", "rare"}

// anyTopic prefers the first topics, so that some are busy and some are not.
func anyTopic(dice *rand.Rand) string { return topicNames[dice.IntN(1+dice.IntN(len(topicNames)))] }

// A process is one life of a PID.
type process struct {
	name         string
	node         *fabric.Node
	link         *memcluster.Link
	ledger       *ledger
	disconnected atomic.Bool

	stopWork context.CancelFunc
	working  sync.WaitGroup // the goroutines that end with stopWork
	reading  sync.WaitGroup // the goroutines that end with the node
}

// join joins a process that does nothing yet.
func (r *run) join(ctx context.Context, pid fabric.PID, isGuest bool) (*process, error) {
	p := &process{
		name: fmt.Sprint(pid, "@", time.Now().Format(clock)), link: r.cluster.DirectLink(), ledger: &r.ledger, stopWork: func() {},
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	var err error
	p.node, err = fabric.Join(ctx, nodetest.Config(memcluster.URLs, pid, func(c *fabric.Config) {
		c.Guest = isGuest
		c.NATS = p.link.Options()
	}))
	return p, err
}

// start starts a process that publishes and subscribes until it is stopped.
func (r *run) start(pid fabric.PID) *process {
	p := natstest.Must(r.join(r.t.Context(), pid, pid == guest))(r.t)
	events := p.node.Events(r.t.Context())
	p.reading.Go(func() {
		for e := range events {
			p.handleEvent(e)
		}
	})
	p.reading.Go(func() {
		_ = p.node.Handle(r.t.Context(), 1, func(_ context.Context, m *fabric.Message) ([]byte, error) { // it ends with the node
			r.ledger.arrive(p, m.ID)
			return nil, nil
		})
	})

	ctx, cancel := context.WithCancel(r.t.Context())
	p.stopWork = cancel
	newDice := func() *rand.Rand { return rand.New(rand.NewPCG(r.seed, r.dice.Uint64())) }
	dice := newDice()
	p.working.Go(func() { p.keepPublishing(ctx, dice) })
	for _, topic := range topicNames {
		dice := newDice()
		p.working.Go(func() { p.keepSubscribing(ctx, dice, topic) })
	}
	return p
}

func (p *process) handleEvent(e fabric.Event) {
	switch e.Kind {
	case fabric.Disconnected:
		p.disconnected.Store(true)
	case fabric.Reconnected:
		p.disconnected.Store(false)
	case fabric.Missed:
		missed, _ := errors.AsType[*fabric.MissedError](e.Err)
		p.ledger.addAlarm(p, missed.Topics)
	}
}

// keepPublishing publishes single messages and bursts.
func (p *process) keepPublishing(ctx context.Context, dice *rand.Rand) {
	for ctx.Err() == nil {
		count := 1
		if dice.IntN(10) == 0 {
			count = dice.IntN(20)
		}
		for range count {
			p.publish(ctx, anyTopic(dice))
		}
		sleep(ctx, time.Duration(dice.IntN(600))*time.Millisecond)
	}
}

func (p *process) publish(ctx context.Context, topic string) {
	m := message{id: p.ledger.lastID.Add(1), from: p, topic: topic, at: time.Now()}
	if p.node.SendMsg(ctx, &fabric.Message{Topic: topic, ID: m.id}) == nil {
		p.ledger.addMessage(m)
	}
}

// keepSubscribing subscribes to a topic again and again, for a moment or for long, in either way.
func (p *process) keepSubscribing(ctx context.Context, dice *rand.Rand, topic string) {
	for ctx.Err() == nil {
		lifetime := time.Duration(dice.IntN(60_000)) * time.Millisecond
		if dice.IntN(2) == 0 {
			lifetime /= 30
		}
		subscribed, cancel := context.WithTimeout(ctx, lifetime)
		if dice.IntN(2) == 0 {
			p.joinTopic(subscribed, topic)
		} else {
			p.handleTopic(subscribed, topic)
		}
		cancel()
		sleep(ctx, time.Duration(1+dice.IntN(2)*dice.IntN(5000))*time.Millisecond)
	}
}

func (p *process) joinTopic(ctx context.Context, name string) {
	topic, err := p.node.JoinTopic(ctx, name)
	if err != nil {
		sleep(ctx, time.Second) // the node is disconnected
		return
	}
	s := subscription{process: p, topic: name, reader: p, began: time.Now()}
	<-ctx.Done()
	s.ended = time.Now()
	p.ledger.addSubscription(s)
	topic.Leave()
}

// handleTopic counts the subscription from its first message, because HandleTopic does not say when
// it has subscribed.
func (p *process) handleTopic(ctx context.Context, name string) {
	s := subscription{process: p, topic: name, reader: new(int)}
	ended := make(chan time.Time, 1)
	context.AfterFunc(ctx, func() { ended <- time.Now() })
	_ = p.node.HandleTopic(ctx, name, 1, func(_ context.Context, m *fabric.Message) ([]byte, error) { // it ends with ctx
		if s.began.IsZero() {
			s.began = time.Now()
		}
		p.ledger.arrive(s.reader, m.ID)
		return nil, nil
	})

	s.ended = <-ended
	if !s.began.IsZero() {
		p.ledger.addSubscription(s)
	}
}

func (p *process) crash(t *testing.T) {
	p.link.Sever()
	p.end(t, time.Millisecond, p.node.Leave)
}

func (p *process) leave(t *testing.T, drain bool) {
	if drain {
		p.end(t, 3*time.Second, p.node.Drain)
	} else {
		p.end(t, 3*time.Second, p.node.Leave)
	}
}

func (p *process) end(t *testing.T, timeout time.Duration, leave func(context.Context) error) {
	p.stopWork()
	p.working.Wait()
	_ = leave(natstest.Within(t, timeout)) // it fails in a fault
	p.reading.Wait()
	p.ledger.addEnd(p)
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
