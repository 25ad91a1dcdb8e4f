package main

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/natsfabric/natsfabric/fabric"
)

// userTopic is followed by a user's name. The replicas that hold that user have joined the topic.
const userTopic = "user."

// A gateway is one replica. It knows only its own users.
type gateway struct {
	node    *fabric.Node
	closing <-chan struct{} // closed when the replica shuts down

	mu      sync.Mutex               // guards streams
	streams map[string][]chan []byte // by user, who has one for each connection
}

// connect adds a stream of a user, until the caller calls disconnect.
func (g *gateway) connect(ctx context.Context, user string) (_ <-chan []byte, disconnect func(), _ error) {
	topic, err := g.node.JoinTopic(ctx, userTopic+user)
	if err != nil {
		return nil, nil, err
	}

	stream := make(chan []byte, 64) // when it is full, deliver drops the message and reports that
	g.mu.Lock()
	defer g.mu.Unlock()
	g.streams[user] = append(g.streams[user], stream)
	return stream, func() {
		topic.Leave()
		g.mu.Lock()
		defer g.mu.Unlock()
		g.streams[user] = slices.DeleteFunc(g.streams[user], func(s chan []byte) bool { return s == stream })
		if len(g.streams[user]) == 0 {
			delete(g.streams, user)
		}
	}, nil
}

// send returns nil when at least one of the user's streams has the message. If no replica holds the
// user, the error wraps fabric.ErrNoReceiver.
func (g *gateway) send(ctx context.Context, user string, text []byte) (err error) {
	if g.deliver(user, text) { // a node does not receive what it publishes
		_ = g.node.Publish(ctx, userTopic+user, text) // the user may be on other replicas too
		return nil
	}
	for _, failure := range g.node.Gather(ctx, fabric.Query{Topic: userTopic + user, Count: 1}, text) {
		if failure == nil {
			return nil
		}
		err = errors.Join(err, failure)
	}
	return err
}

// broadcast sends a message to all users, without confirmation.
func (g *gateway) broadcast(ctx context.Context, text []byte) error {
	if err := g.node.Broadcast(ctx, text); err != nil {
		return err
	}
	g.deliverToAll(text)
	return nil
}

// online asks every replica for its users. If one does not reply, it returns the users of the
// others together with an error.
func (g *gateway) online(ctx context.Context) (users []string, err error) {
	users = g.localUsers()
	for reply, failure := range g.node.Gather(ctx, fabric.Query{}, nil) {
		var theirs []string
		if failure == nil {
			failure = json.Unmarshal(reply.Data, &theirs)
		}
		users = append(users, theirs...)
		err = errors.Join(err, failure)
	}
	slices.Sort(users)
	return slices.Compact(users), err
}

// handle receives what send, online and broadcast have sent from other replicas.
func (g *gateway) handle(_ context.Context, m *fabric.Message) ([]byte, error) {
	switch user, isForUser := strings.CutPrefix(m.Topic, userTopic); {
	case isForUser:
		if !g.deliver(user, m.Data) {
			return nil, errors.New("the user has just disconnected, or reads too slowly")
		}
	case m.IsRequest():
		return json.Marshal(g.localUsers())
	default:
		g.deliverToAll(m.Data)
	}
	return nil, nil
}

// deliver reports whether one of the user's streams on this replica has taken the message.
func (g *gateway) deliver(user string, text []byte) (taken bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, stream := range g.streams[user] {
		select {
		case stream <- text:
			taken = true
		default: // a slow client must not delay the others
		}
	}
	return taken
}

func (g *gateway) deliverToAll(text []byte) {
	for _, user := range g.localUsers() {
		g.deliver(user, text)
	}
}

func (g *gateway) localUsers() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.AppendSeq([]string{}, maps.Keys(g.streams))
}
