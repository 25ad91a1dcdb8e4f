package main

import (
	"context"
	"errors"
	"log"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

const (
	streamName = "CHAT"
	// The subject of a message is toEveryone, or toUser followed by a user's name.
	toEveryone = "chat.everyone"
	toUser     = "chat.user."
)

// openStream returns the stream of messages, and creates it at the first start.
func openStream(ctx context.Context, js jetstream.JetStream) (jetstream.Stream, error) {
	stream, err := js.Stream(ctx, streamName)
	if !errors.Is(err, jetstream.ErrStreamNotFound) {
		return stream, err
	}

	cfg := jetstream.StreamConfig{Name: streamName, Subjects: []string{toEveryone, toUser + "*"}, MaxMsgs: historyLength}
	if js.Conn().ConnectedClusterName() != "" {
		cfg.Replicas = 3
	}
	return js.CreateStream(ctx, cfg)
}

// post stores a message for user, or for everyone if user is empty. After an error, the message may
// be stored anyway. A retry with the same key within two minutes does not store it again.
func (g *gateway) post(ctx context.Context, user, key string, text []byte) error {
	subject := toEveryone
	if user != "" {
		subject = toUser + user
	}
	var opts []jetstream.PublishOpt
	if key != "" {
		opts = append(opts, jetstream.WithMsgID(subject+" "+key))
	}
	_, err := g.js.Publish(ctx, subject, text, opts...)
	return err
}

// followStream copies the stream into the history until ctx ends. It retries after an outage.
func (g *gateway) followStream(ctx context.Context) error {
	for {
		err := g.readStream(ctx)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		log.Printf("cannot read the stream %s, retrying: %v", streamName, err)

		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
		}
	}
}

var errStreamReplaced = errors.New("the stream " + streamName + " has been replaced: start this replica again")

// watchStream returns when ctx ends, or when the stream is another one than at the start. The
// sequence numbers of a new stream start over, so the history would skip its first messages.
func (g *gateway) watchStream(ctx context.Context) error {
	for {
		select {
		case <-time.After(5 * time.Second):
		case <-ctx.Done():
			return context.Cause(ctx)
		}

		stream, err := g.js.Stream(ctx, streamName) // followStream logs an outage
		if err == nil && stream.CachedInfo().Created.UnixNano() != g.streamCreated {
			return errStreamReplaced
		}
	}
}

// readStream continues the history until the first error.
func (g *gateway) readStream(ctx context.Context) error {
	consumer, err := g.js.OrderedConsumer(ctx, streamName, jetstream.OrderedConsumerConfig{
		DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: g.history.lastID() + 1,
		MaxResetAttempts: 1, // the retries of nats.go would ignore ctx
	})
	if err != nil {
		return err
	}
	messages, err := consumer.Messages(jetstream.PullHeartbeat(time.Second)) // notices a lost server
	if err != nil {
		return err
	}
	defer messages.Stop()

	for {
		m, err := messages.Next(jetstream.NextContext(ctx))
		if err != nil {
			return err
		}
		meta, err := m.Metadata()
		if err != nil {
			return err
		}

		e := event{id: meta.Sequence.Stream, text: string(m.Data())}
		if user, ok := strings.CutPrefix(m.Subject(), toUser); ok {
			e.user = user
		}
		g.history.add(e)
		g.clients.wake(e.user)
	}
}
