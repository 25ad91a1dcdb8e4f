package kv

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

const (
	// bulkReplyTimeout is how long a bulk read waits for the server's next message.
	bulkReplyTimeout = 2 * time.Second
	// bulkCreateTimeout is how much longer than a round trip the creation of the consumer may take.
	// A cluster may place the consumer on a server that has just frozen, and then never replies.
	bulkCreateTimeout = 500 * time.Millisecond
	// bulkConsumerTTL is when the server removes the consumer of a reader that has crashed.
	bulkConsumerTTL = 10 * time.Second
	// A pull asks for about bulkPullBytes, judging by the records so far, because renewals of a
	// lease may share the connection.
	bulkPullBytes = 1 << 20
	firstBulkPull = 512
	maxBulkPull   = 4096
	// maxLagRetries is how often a bulk read waits for a replica that is behind the leader.
	maxLagRetries = 3
)

// A bulkConsumer is a temporary pull consumer of the records that match a pattern. Each record
// arrives in a message of its own, so no reply exceeds max_payload.
type bulkConsumer struct {
	b          *Bucket
	pattern    string
	labelsOnly bool // the server leaves out the values
	inbox      *nats.Subscription
	visit      func(Entry, nats.Header)

	name      string
	maxBatch  int    // of one pull
	delivered uint64 // the number of records
	bytes     uint64 // their size
	rev       uint64 // of the last one
}

// consume calls visit with the records that match pattern, from the revision first on and in order.
// It includes delete markers, and does not join pages. Its result is at least as new as the revision
// last. If a key is rewritten meanwhile, visit may get both records.
func (r *BulkReader) consume(ctx context.Context, pattern string, first, last uint64, visit func(Entry, nats.Header)) error {
	inbox, err := r.b.nc.SubscribeSync(r.b.nc.NewInbox())
	if err != nil {
		return err
	}
	defer inbox.Unsubscribe()

	c := bulkConsumer{b: r.b, pattern: pattern, labelsOnly: r.labelsOnly, inbox: inbox, visit: visit, rev: max(first, 1) - 1}
	if err := c.create(ctx); err != nil {
		return err
	}
	defer c.delete()

	for retries := 0; ; retries++ {
		for drained := false; !drained; {
			drained, err = c.pull(ctx)
			if err != nil {
				return err
			}
		}

		behind, err := c.isBehind(ctx, last)
		if err != nil || !behind {
			return err
		}
		if retries == maxLagRetries {
			return errors.New("the consumer's replica is behind")
		}
		pause.Backoff(ctx, retries)
	}
}

func (c *bulkConsumer) create(ctx context.Context) error {
	req, err := json.Marshal(map[string]any{
		"stream_name": c.b.stream(),
		"config": jetstream.ConsumerConfig{
			Description:       "natsfabric: a temporary reader",
			FilterSubject:     c.b.subjectOf(c.pattern),
			DeliverPolicy:     jetstream.DeliverByStartSequencePolicy,
			OptStartSeq:       c.rev + 1,
			HeadersOnly:       c.labelsOnly,
			AckPolicy:         jetstream.AckNonePolicy,
			InactiveThreshold: bulkConsumerTTL,
			MemoryStorage:     true,
			Replicas:          1,
		},
	})
	if err != nil {
		return err
	}
	if err := c.request(ctx, verbCreateConsumer+c.b.stream(), req); err != nil {
		return err
	}

	reply, err := c.awaitCreation(ctx)
	if err != nil {
		return err
	}
	var info jetstream.ConsumerInfo
	if err := decode(reply.Data, &info); err != nil {
		return err
	}
	c.name = info.Name
	c.maxBatch = min(cmp.Or(info.Config.MaxRequestBatch, maxBulkPull), maxBulkPull)
	return nil
}

// awaitCreation returns the reply to the request that creates the consumer. It waits for
// bulkCreateTimeout, and then for as long as one read from the bucket takes. So a slow link gets the
// time that it needs.
func (c *bulkConsumer) awaitCreation(ctx context.Context) (*nats.Msg, error) {
	limited, cancel := context.WithTimeout(ctx, bulkCreateTimeout)
	defer cancel()
	reply, err := c.inbox.NextMsgWithContext(limited)
	if !errors.Is(err, context.DeadlineExceeded) {
		return reply, err
	}

	if _, err := c.b.Get(ctx, bucketkey.Open); err != nil {
		return nil, err
	}
	if queued, _, _ := c.inbox.Pending(); queued == 0 {
		return nil, errors.New("the consumer's server does not reply")
	}
	return c.receive(ctx)
}

// delete does not wait for the reply. If the request is lost, the consumer expires.
func (c *bulkConsumer) delete() {
	_ = c.b.nc.PublishRequest(c.b.api+verbDeleteConsumer+c.b.stream()+"."+c.name, c.inbox.Subject, nil)
}

// pull receives one batch, and reports whether the consumer has no more records.
func (c *bulkConsumer) pull(ctx context.Context) (drained bool, err error) {
	batch := firstBulkPull
	if c.delivered > 0 {
		batch = int(bulkPullBytes*c.delivered/c.bytes) + 1
	}
	batch = min(batch, c.maxBatch)
	req := fmt.Appendf(nil, `{"batch":%d,"no_wait":true}`, batch)
	if err := c.request(ctx, verbNext+c.b.stream()+"."+c.name, req); err != nil {
		return false, err
	}

	for range batch {
		m, err := c.receive(ctx)
		if err != nil {
			return false, err
		}
		if m.Reply != "" {
			if err := c.deliver(m); err != nil {
				return false, err
			}
			continue
		}

		code := m.Header.Get("Status")
		if code != "404" && code != "408" { // no records, or fewer than requested
			return false, fmt.Errorf("pull: %s %s", code, m.Header.Get("Description"))
		}
		return true, nil
	}
	return false, nil
}

func (c *bulkConsumer) deliver(m *nats.Msg) error {
	meta, err := m.Metadata()
	if err != nil {
		return err
	}
	if meta.Sequence.Consumer != c.delivered+1 {
		return errors.New("a record was lost in transit")
	}
	c.delivered++
	c.bytes += uint64(m.Size())
	c.rev = meta.Sequence.Stream

	key := c.b.keyOf(m.Subject)
	e := Entry{Key: key, Rev: c.rev, Seen: time.Now(), Stored: meta.Timestamp.UTC()}
	e.setValue(m.Header, m.Data)
	c.visit(e, m.Header)
	return nil
}

// isBehind asks the stream's leader whether a record up to the revision last is still missing. A
// cluster places the consumer on any replica.
func (c *bulkConsumer) isBehind(ctx context.Context, last uint64) (bool, error) {
	if c.rev >= last {
		return false, nil
	}
	e, _, found, err := c.b.getMessage(ctx, c.b.nextRequest(c.pattern, c.rev+1))
	return found && e.Rev <= last, err
}

// request sends a request whose replies go to the inbox. A denied request gets no reply, so until
// records arrive it flushes, which reveals a denial without a timeout.
func (c *bulkConsumer) request(ctx context.Context, verb string, data []byte) error {
	err := c.b.nc.PublishRequest(c.b.api+verb, c.inbox.Subject, data)
	if err != nil || c.delivered > 0 || c.b.cfg.Denied == nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, bulkReplyTimeout)
	defer cancel()
	if err := c.b.nc.FlushWithContext(ctx); err != nil {
		return err
	}
	return c.b.cfg.Denied(c.b.api + verb)
}

func (c *bulkConsumer) receive(ctx context.Context) (*nats.Msg, error) {
	if queued, _, _ := c.inbox.Pending(); queued > 0 { // most records need no timer
		return c.inbox.NextMsgWithContext(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, bulkReplyTimeout)
	defer cancel()
	return c.inbox.NextMsgWithContext(ctx)
}
