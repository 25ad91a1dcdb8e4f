package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
)

const (
	consumerPrefix = "fab-backup-"
	maxPullBatch   = 4096

	// consumerAPITimeout is short, because a cluster may choose a server that has just crashed.
	consumerAPITimeout = 2 * time.Second
	// deliveryTimeout limits the wait for a message that the consumer's replica has. idleTimeout
	// limits it if the replica had no more, as when the stream's last message was deleted.
	deliveryTimeout = 10 * time.Second
	idleTimeout     = 250 * time.Millisecond
)

// A consumer is a temporary pull consumer of a whole stream. After any error it must be deleted.
//
// Its pull stays open at the end of the stream, unlike that of package kv, which would miss a busy
// key between two pulls. It does not use package jetstream, which takes a user's empty message with
// the header Status for a status of the server.
type consumer struct {
	client streamcopy.Client
	stream string
	name   string

	inbox string
	sub   *nats.Subscription
	// msgs has room for a whole pull. If it is full anyway, next notices the dropped delivery.
	msgs     chan *nats.Msg
	timer    *time.Timer
	maxBatch int

	delivered uint64
	pending   uint64 // the messages that the replica had after the latest delivery
	pulls     int    // how many were sent
	open      pull   // the latest
}

// A pull is a request for messages. The server ends it silently when it has used up a limit.
type pull struct {
	reply     string // differs for each pull, because the status of an earlier one can arrive late
	messages  int    // that may still arrive; 0 once the pull has ended
	bytes     int    // the same; without this limit it begins at 0, and becomes negative
	delivered bool
}

func newConsumer(c streamcopy.Client, stream string) *consumer {
	return &consumer{
		client: c,
		stream: stream,
		name:   consumerPrefix + nuid.Next(),
		inbox:  c.Conn.NewInbox(),
		msgs:   make(chan *nats.Msg, 2*maxPullBatch),
		timer:  time.NewTimer(deliveryTimeout),
	}
}

func (c *consumer) endpoint(verb string) string {
	return "CONSUMER." + verb + "." + c.stream + "." + c.name
}

// create creates the consumer at the sequence first. It leaves the inactive threshold to the
// server, because a stream may limit it.
func (c *consumer) create(ctx context.Context, first uint64, headersOnly bool) (err error) {
	c.sub, err = c.client.Conn.ChanSubscribe(c.inbox+".*", c.msgs)
	if err != nil {
		return err
	}

	config := jetstream.ConsumerConfig{
		Name:          c.name,
		Description:   "natsfabric: a temporary reader of a backup",
		DeliverPolicy: jetstream.DeliverByStartSequencePolicy,
		OptStartSeq:   first,
		AckPolicy:     jetstream.AckNonePolicy,
		HeadersOnly:   headersOnly,
		MemoryStorage: true,
		Replicas:      1,
	}
	ctx, cancel := context.WithTimeout(ctx, consumerAPITimeout)
	defer cancel()
	var info jetstream.ConsumerInfo
	if err := c.client.Request(ctx, c.endpoint("CREATE"), map[string]any{"stream_name": c.stream, "config": config}, &info); err != nil {
		return err
	}
	c.pending = info.NumPending
	c.maxBatch = min(cmp.Or(info.Config.MaxRequestBatch, maxPullBatch), maxPullBatch)
	return nil
}

// delete waits for the reply, because the stream may allow only one more consumer. If the request
// fails, the consumer expires.
func (c *consumer) delete(ctx context.Context) {
	c.timer.Stop()
	c.sub.Unsubscribe()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), consumerAPITimeout)
	defer cancel()
	_ = c.client.Request(ctx, c.endpoint("DELETE"), nil, nil)
}

// next returns the next delivery.
func (c *consumer) next(ctx context.Context) (none streamcopy.Message, err error) {
	if c.pending > 0 {
		c.timer.Reset(deliveryTimeout)
	} else {
		c.timer.Reset(idleTimeout)
	}

	for {
		if c.open.messages == 0 {
			if err := c.sendPull(c.maxBatch, windowBytes); err != nil {
				return none, err
			}
		}
		select {
		case m := <-c.msgs:
			if m.Reply != "" {
				return c.acceptDelivery(m)
			}
			if err := c.handleStatus(ctx, m); err != nil {
				return none, err
			}
		case <-c.timer.C:
			return none, nats.ErrTimeout
		case <-ctx.Done():
			return none, ctx.Err()
		}
	}
}

func (c *consumer) sendPull(messages, bytes int) error {
	c.pulls++
	c.open = pull{reply: c.inbox + "." + strconv.Itoa(c.pulls), messages: messages, bytes: bytes}
	request := fmt.Appendf(nil, `{"batch":%d,"max_bytes":%d,"expires":%d}`, messages, bytes, deliveryTimeout)
	return c.client.Conn.PublishRequest(c.client.Subject(c.endpoint("MSG.NEXT")), c.open.reply, request)
}

func (c *consumer) handleStatus(ctx context.Context, m *nats.Msg) error {
	if m.Subject != c.open.reply {
		return nil
	}
	c.open.messages = 0

	switch code := m.Header.Get("Status"); {
	case c.open.delivered: // the pull has expired or reached a limit; otherwise the next one fails
		return nil
	case code == "409" && c.open.bytes > 0: // the next message may be larger than the window
		return c.sendPull(1, 0)
	case code == "503" && c.delivered == 0: // this server may not know of the new consumer yet
		return pause.BeforeRetry(ctx)
	default:
		return fmt.Errorf("pull: %s %s", code, m.Header.Get("Description"))
	}
}

func (c *consumer) acceptDelivery(m *nats.Msg) (none streamcopy.Message, err error) {
	meta, err := m.Metadata()
	if err != nil {
		return none, err
	}
	if meta.Sequence.Consumer != c.delivered+1 {
		return none, errors.New("a delivery was lost in transit")
	}
	c.delivered++
	c.pending = meta.NumPending

	c.open.delivered = true
	c.open.messages--
	c.open.bytes -= m.Size()
	if c.open.bytes == 0 {
		c.open.messages = 0
	}

	// nats.go drops a malformed header block, and turns a status in its first line into a header.
	// A request returns the stored bytes.
	header := encodeHeader(m.Header)
	sizeDiffers := m.Size() != len(m.Subject)+len(m.Reply)+len(header)+len(m.Data)
	if sizeDiffers && (m.Header == nil || m.Header["Status"] != nil) {
		return none, errors.New("the header block was not decoded exactly")
	}
	return streamcopy.Message{Subject: m.Subject, Seq: meta.Sequence.Stream, Header: header, Data: m.Data, Time: meta.Timestamp}, nil
}
