package fabric

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/conn"
	"github.com/natsfabric/natsfabric/internal/token"
)

// A Topic is a topic that a node has joined. See [Node.JoinTopic].
type Topic struct {
	name  string
	in    *topics
	leave sync.Once
}

// Name returns the topic's name.
func (t *Topic) Name() string { return t.name }

// JoinTopic lets the node receive what others publish to a topic. These messages have [Message].Topic
// set. The caller must call [Topic.Leave] when done. The name of a topic has letters, digits, '_' and
// '-'. A topic needs no creation. The node does not get messages that were published before it joined.
//
// The messages come to the inbox of the node, like all others, and the inbox's bounds hold for them. So
// all messages of one sender arrive in the order in which it sent them, whether it sent them directly, to
// everyone or to a topic. A topic has no queue of its own because there would be no order between two
// queues.
//
// When JoinTopic returns, the node's server knows that the node has joined. The other servers of a
// cluster know it some milliseconds later. A node may join a topic several times: each message still
// comes once, until the last [Topic] is left. The node stays in the topic over a reconnect, but misses
// what is published while it is disconnected.
//
// JoinTopic returns a [NameError], [ErrPassive] if the node is passive, a [ConfigError] if [Inbox].Off is
// set, a [PermissionError] if the server does not allow it, or an error that wraps [ErrLimit],
// [ErrDisconnected] or [ErrClosed]. The error wraps ErrLimit if the server allows the connection fewer than 4 further
// subscriptions: the node may need them later. If the server does not answer, JoinTopic returns the error of ctx. If
// ctx has no deadline, JoinTopic waits for [DefaultRequestTimeout] at most.
func (n *Node) JoinTopic(ctx context.Context, name string) (*Topic, error) {
	tp := n.transport
	err := token.Check("topic", name)
	if err == nil {
		err = tp.checkCanSubscribe(ctx)
	}
	var ts *topicSub
	if err == nil {
		ts, err = tp.topics.acquire(name)
	}
	if err != nil {
		return nil, fmt.Errorf("join topic %s: %w", name, err)
	}
	if err = conn.Online(tp.nc); err == nil && !ts.confirmed.Load() {
		err = tp.confirmSubscription(ctx, tp.subj.TopicAll(name))
	}
	if err != nil {
		tp.topics.release(name)
		return nil, fmt.Errorf("join topic %s: %w", name, err)
	}
	ts.confirmed.Store(true)
	return &Topic{name: name, in: &tp.topics}, nil
}

// Publish hands data to the connection, for all other nodes that have joined a topic. Each gets it at
// most once, in the order described at [Node.Send]. Publish returns the errors of Send. It does not know
// whether anybody has joined the topic, so it is no error if nobody has. The Mode is always Fast,
// whatever Config.Mode says.
//
// [Node.SendMsg] with Message.Topic does the same with headers, a Type or an ID. [Node.Gather] sends a
// request to all who have joined a topic.
func (n *Node) Publish(ctx context.Context, topic string, data []byte) error {
	if topic == "" {
		return fmt.Errorf("publish: %w", token.Check("topic", topic))
	}
	return n.transport.outbound.sendMsg(ctx, &Message{Topic: topic, Data: data})
}

// Leave ends what JoinTopic began. Messages that have arrived can still be received. Leave does nothing
// if it was called before, or if the node has closed.
func (t *Topic) Leave() { t.leave.Do(func() { t.in.release(t.name) }) }

// topics has the topics that a node has joined, by name.
type topics struct {
	inbound *inbound // gets the messages

	mu   sync.Mutex // guards joined, and what is in it
	subs map[string]*topicSub
}

// topicSub is the subscription to a topic. It lasts until every [Topic] of that name in this node is left.
type topicSub struct {
	sub       *nats.Subscription
	users     int
	confirmed atomic.Bool // the server has accepted sub
}

// acquire counts a user of a topic. For the first one, it subscribes to the topic.
func (t *topics) acquire(name string) (*topicSub, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	ts := t.subs[name]
	if ts == nil {
		sub, err := t.inbound.scope.SubscribeChan(t.inbound.subj.TopicAll(name), t.inbound.ch)
		if err != nil {
			return nil, err
		}
		ts = &topicSub{sub: sub}
		t.subs[name] = ts
	}
	ts.users++
	return ts, nil
}

// release undoes begin. After the last user, it unsubscribes.
func (t *topics) release(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	ts := t.subs[name]
	if ts.users--; ts.users == 0 {
		delete(t.subs, name)
		t.inbound.scope.Unsubscribe(ts.sub)
	}
}
