package bandwidth

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/memcluster"
	"github.com/natsfabric/natsfabric/internal/ops/backup"
)

const (
	streamName = "BULK"
	workers    = 4
)

// A workload stores its backlog, if it has one, and returns the work that then fills the link.
type workload func(*system) transfer

// A transfer is the part of a workload that is measured.
type transfer struct {
	usefulBytes int
	// run returns when all messages have arrived.
	run func(context.Context) error
}

var (
	// The concurrent messages of sends need 1.6 s on the link, which is longer than a durable send
	// waits before its first retry.
	sends = batch{messages: 128, size: 100_000, callers: 32}
	// A backlog needs 8 s, so a member loses its lease if it requests all of that at once.
	backlog = batch{messages: 160, size: 100_000, callers: 8}
)

func plainPublishes(s *system) transfer {
	s.createStream(jetstream.StreamConfig{Replicas: memcluster.Size})
	publish := publishTo(natstest.JetStream(s.t, s.connectFar()))

	return transfer{usefulBytes: sends.bytes(), run: func(ctx context.Context) error {
		return sends.send(ctx, publish)
	}}
}

// plainBacklog limits its pulls by hand to what the link carries in a second. The default of
// nats.go would request the whole backlog at once.
func plainBacklog(s *system) transfer {
	ctx := natstest.Within(s.t, transferTimeout)
	stream := s.createStream(jetstream.StreamConfig{Replicas: memcluster.Size})
	s.fillStream()
	natstest.Must(stream.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "reader"}))(s.t)
	js := natstest.JetStream(s.t, s.connectFar())

	return transfer{usefulBytes: backlog.bytes(), run: func(ctx context.Context) error {
		consumer, err := js.Consumer(ctx, streamName, "reader")
		if err != nil {
			return err
		}
		return backlog.receive(ctx, func(ctx context.Context, arrived func([]byte)) error {
			pulls, err := consumer.Consume(func(m jetstream.Msg) {
				arrived(m.Data())
				m.Ack()
			}, jetstream.PullMaxMessages(rate/backlog.size))
			if err != nil {
				return err
			}
			<-ctx.Done()
			pulls.Stop()
			return nil
		})
	}}
}

func durableSends(s *system) transfer {
	return transfer{usefulBytes: sends.bytes(), run: func(ctx context.Context) error {
		return sends.send(ctx, sendTo(s.member, absentPID, fabric.Durable))
	}}
}

func mailboxBacklog(s *system) transfer {
	natstest.Check(s.t, backlog.send(s.t.Context(), sendTo(s.peer, memberPID, fabric.Durable)))

	return transfer{usefulBytes: backlog.bytes(), run: func(ctx context.Context) error {
		return backlog.receive(ctx, s.handleMessages)
	}}
}

// groupBacklog has a stream with one replica. With three, the servers could place the group's
// reader on the member's own server, and nothing would cross a route.
func groupBacklog(s *system) transfer {
	onLeader := &jetstream.Placement{Tags: []string{fmt.Sprint("s", leaderServer)}}
	s.createStream(jetstream.StreamConfig{Replicas: 1, Placement: onLeader})
	s.fillStream()

	return transfer{usefulBytes: backlog.bytes(), run: func(ctx context.Context) error {
		group, err := consume.Join(ctx, s.member, consume.Config{Stream: streamName, Group: "readers"})
		if err != nil {
			return err
		}
		return backlog.receive(ctx, func(ctx context.Context, arrived func([]byte)) error {
			return group.Handle(ctx, func(_ context.Context, m *consume.Message) error {
				arrived(m.Data)
				return nil
			})
		})
	}}
}

func reliableMessages(s *system) transfer {
	return transfer{usefulBytes: backlog.bytes(), run: func(ctx context.Context) error {
		received := natstest.Go(func() error { return backlog.receive(ctx, s.handleMessages) })
		sendErr := backlog.send(ctx, sendTo(s.peer, memberPID, fabric.Reliable))
		return errors.Join(sendErr, <-received)
	}}
}

// backupOfMail copies large durable messages that follow small ones. A backup doubles its parallel
// reads while the messages are small, so it then requests many large ones at once.
func backupOfMail(s *system) transfer {
	small := batch{messages: 1 + 2 + 4 + 8, size: 100, callers: 1}
	large := batch{messages: 24, size: 250_000, callers: 1}
	send := sendTo(s.peer, absentPID, fabric.Durable)
	natstest.Check(s.t, small.send(s.t.Context(), send))
	natstest.Check(s.t, large.send(s.t.Context(), send))

	source := backup.Source{
		Client: streamcopy.Client{Conn: s.connectFar()},
		Bucket: kv.Name(fabricName, fabric.DefaultEnv),
		Warn:   s.t.Errorf,
	}
	return transfer{usefulBytes: large.bytes(), run: func(ctx context.Context) error {
		_, err := source.Save(ctx, io.Discard)
		return err
	}}
}

func (s *system) createStream(cfg jetstream.StreamConfig) jetstream.Stream {
	cfg.Name = streamName
	cfg.Subjects = []string{streamName + ".*"}
	return natstest.CreateStream(s.t, natstest.JetStream(s.t, s.admin), cfg)
}

func (s *system) fillStream() {
	natstest.Check(s.t, backlog.send(s.t.Context(), publishTo(natstest.JetStream(s.t, s.admin))))
}

// handleMessages is the receiveFunc of the member's inbox.
func (s *system) handleMessages(ctx context.Context, arrived func([]byte)) error {
	return s.member.Handle(ctx, workers, func(_ context.Context, m *fabric.Message) ([]byte, error) {
		arrived(m.Data)
		return nil, nil
	})
}

func publishTo(js jetstream.JetStream) sendFunc {
	return func(ctx context.Context, data []byte) error {
		_, err := js.Publish(ctx, fmt.Sprint(streamName, ".", numberOf(data)), data)
		return err
	}
}

func sendTo(from *fabric.Node, to fabric.PID, mode fabric.Mode) sendFunc {
	return func(ctx context.Context, data []byte) error {
		return from.SendMsg(ctx, &fabric.Message{To: to, Mode: mode, Data: data})
	}
}
