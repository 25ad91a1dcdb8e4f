package mail

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
)

// replyOverhead is an upper bound for the bytes that a reply of the JetStream API needs besides the requested data.
const replyOverhead = 8 << 10

// deadReaderTTL is how long the server keeps the consumer of a deadReader that is not used.
const deadReaderTTL = time.Minute

// DeadLetters iterates over the dead letters whose sequence is at least first, in order. It ends after the last one, or
// with an error.
func (s *Store) DeadLetters(ctx context.Context, first uint64) iter.Seq2[*jetstream.RawStreamMsg, error] {
	return func(yield func(*jetstream.RawStreamMsg, error) bool) {
		r := &deadReader{store: s, next: max(first, 1)}
		defer r.close(ctx)
		for {
			var m *jetstream.RawStreamMsg
			err := s.retry(ctx, func(ctx context.Context) (err error) {
				m, err = r.read(ctx)
				return err
			})
			if err != nil {
				yield(nil, fmt.Errorf("read dead letters: %w", err))
				return
			}
			if m == nil || !yield(m, nil) {
				return
			}
			r.next = m.Sequence + 1
		}
	}
}

// A deadReader reads the stream of dead letters.
//
// STREAM.MSG.GET returns a message in base64, so its reply can exceed max_payload, and a leaf node drops its connection
// on such a reply. A consumer delivers the message as it is. The reader uses MSG.GET only while the whole stream is small
// enough for one reply, or if its credentials do not allow a consumer.
type deadReader struct {
	store *Store
	next  uint64 // the lowest sequence that has not been returned

	consumer   jetstream.Consumer // positioned at next; nil if there is none
	pending    uint64             // the number of messages that consumer has yet to deliver
	noConsumer bool               // the server has refused to create one
}

// read returns the first dead letter from r.next on, or nil if there is none.
func (r *deadReader) read(ctx context.Context) (*jetstream.RawStreamMsg, error) {
	s, name := r.store, r.store.deadName()
	if r.consumer != nil {
		return r.fetch(ctx)
	}
	stream, err := s.currentStream(ctx, name)
	if err != nil {
		return nil, err
	}
	if r.noConsumer || stream.CachedInfo().State.Bytes*4/3+replyOverhead <= uint64(s.nc.MaxPayload()) {
		m, err := stream.GetMsg(ctx, r.next, jetstream.WithGetMsgSubject(s.cfg.Dead))
		if errors.Is(err, jetstream.ErrMsgNotFound) {
			return nil, nil
		}
		return m, s.explainDenied("STREAM.MSG.GET."+name, err)
	}
	cfg := jetstream.ConsumerConfig{
		Name: "read-" + nuid.Next(), DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: r.next,
		AckPolicy: jetstream.AckNonePolicy, MemoryStorage: true, Replicas: 1, InactiveThreshold: deadReaderTTL,
	}
	consumer, err := stream.CreateConsumer(ctx, cfg)
	if jsapi.HasCode(err, jsapi.NoTier) {
		// A durable consumer has the stream's replicas, and still expires.
		cfg.Replicas = 0
		cfg.Durable = cfg.Name
		consumer, err = stream.CreateConsumer(ctx, cfg)
	}
	if errors.Is(s.explainDenied("CONSUMER.CREATE."+name+"."+cfg.Name, err), kv.ErrPermission) || jsapi.HasCode(err, jetstream.JSErrCodeMaximumConsumersLimit) {
		r.noConsumer = true
		return nil, errRetryWithoutConsumer
	}
	if err != nil {
		return nil, err
	}

	r.consumer = consumer
	r.pending = consumer.CachedInfo().NumPending
	if mayBeStale(consumer.CachedInfo().Cluster, stream.CachedInfo().Cluster) {
		r.close(ctx)
		return nil, errStaleReplica
	}
	return r.fetch(ctx)
}

// After one of these errors, the read is retried.
var (
	errRetryWithoutConsumer = errors.New("the server has refused to create a consumer")
	errStaleReplica         = errors.New("a replica of the stream is still catching up")
)

// mayBeStale reports whether a consumer may lack new messages of its stream, or have deleted ones.
// A cluster places it on any replica, even on one that is catching up after a restart. Only the
// stream's leader knows which replicas are current.
func mayBeStale(consumer, stream *jetstream.ClusterInfo) bool {
	if consumer == nil || stream == nil {
		return false
	}
	return slices.ContainsFunc(stream.Replicas, func(peer *jetstream.PeerInfo) bool {
		return peer.Name == consumer.Leader && !peer.Current
	})
}

// fetch returns the consumer's next message. After an error it drops the consumer, because the server may have delivered
// a message that was lost. The next read then creates another one at r.next.
func (r *deadReader) fetch(ctx context.Context) (*jetstream.RawStreamMsg, error) {
	if r.pending == 0 {
		return nil, nil
	}
	var meta *jetstream.MsgMetadata
	m, err := r.consumer.Next(jetstream.FetchContext(ctx))
	if err == nil {
		meta, err = m.Metadata()
	}
	if err != nil {
		err = r.store.explainDenied("CONSUMER.MSG.NEXT."+r.store.deadName()+"."+r.consumer.CachedInfo().Name, err)
		r.close(ctx)
		return nil, err
	}
	r.pending = meta.NumPending
	return &jetstream.RawStreamMsg{Subject: m.Subject(), Sequence: meta.Sequence.Stream, Header: m.Headers(), Data: m.Data(), Time: meta.Timestamp}, nil
}

// close deletes the consumer, if there is one. If that fails, the server deletes it after deadReaderTTL.
func (r *deadReader) close(ctx context.Context) {
	if r.consumer == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_ = r.store.js.DeleteConsumer(ctx, r.store.deadName(), r.consumer.CachedInfo().Name)
	r.consumer = nil
}
