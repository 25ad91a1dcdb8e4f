package mail

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
)

// replyOverhead is an upper bound for the bytes that a reply of the JetStream API needs besides the requested data.
const replyOverhead = 8 << 10

// deadReaderTTL is how long the server keeps the consumer of a deadReader that is not used.
const deadReaderTTL = time.Minute

const (
	// maxSingleReads is how many dead letters a stream may have for a deadReader to read them one
	// by one. A consumer needs more requests than that saves, and the leader of the cluster.
	maxSingleReads = 4
	// maxDeadFetch limits the dead letters of one pull request.
	maxDeadFetch = 256
)

// DeadLetters iterates over the dead letters whose sequence is at least first, in order. It ends after the last one, or
// with an error.
func (s *Store) DeadLetters(ctx context.Context, first uint64) iter.Seq2[*jetstream.RawStreamMsg, error] {
	return func(yield func(*jetstream.RawStreamMsg, error) bool) {
		r := &deadReader{store: s, next: max(first, 1)}
		defer r.close(ctx)
		for {
			var letters []*jetstream.RawStreamMsg
			err := s.retry(ctx, func(ctx context.Context) (err error) {
				letters, err = r.read(ctx)
				return err
			})
			if err != nil {
				yield(nil, fmt.Errorf("read dead letters: %w", err))
				return
			}
			if len(letters) == 0 {
				return
			}

			for _, m := range letters {
				if !yield(m, nil) {
					return
				}
				r.next = m.Sequence + 1
			}
			r.started = true
		}
	}
}

// A deadReader reads the stream of dead letters.
//
// STREAM.MSG.GET returns a message in base64, so its reply can exceed max_payload, and a leaf node
// drops its connection on such a reply. A consumer delivers messages as they are, and many for one
// request. The reader uses MSG.GET only if it cannot have a consumer, or if the whole stream fits
// into one reply and few letters are wanted.
type deadReader struct {
	store   *Store
	next    uint64 // the lowest sequence that has not been returned
	started bool   // the caller wants more than the first letter

	consumer   jetstream.Consumer // positioned at next; nil if there is none
	delivered  uint64             // the number of messages that consumer has delivered
	pending    uint64             // the number of messages that consumer has yet to deliver
	noConsumer bool               // the server has refused to create one
}

// read returns the next dead letters from r.next on, or none at the end.
func (r *deadReader) read(ctx context.Context) ([]*jetstream.RawStreamMsg, error) {
	s, name := r.store, r.store.deadName()
	if r.consumer != nil {
		return r.fetch(ctx)
	}
	stream, err := s.currentStream(ctx, name)
	if err != nil {
		return nil, err
	}

	state := stream.CachedInfo().State
	fitsOneReply := state.Bytes*4/3+replyOverhead <= uint64(s.nc.MaxPayload())
	wantsFew := !r.started || state.Msgs <= maxSingleReads
	if r.noConsumer || fitsOneReply && wantsFew {
		m, err := stream.GetMsg(ctx, r.next, jetstream.WithGetMsgSubject(s.cfg.Dead))
		if errors.Is(err, jetstream.ErrMsgNotFound) {
			return nil, nil
		}
		return []*jetstream.RawStreamMsg{m}, s.explainDenied("STREAM.MSG.GET."+name, err)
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
	r.delivered = 0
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
	errIncompleteFetch      = errors.New("the consumer has not delivered the next dead letter")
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

// fetch returns the consumer's next messages. After an error it drops the consumer, because the
// server may have delivered a message that was lost. The next read then creates another one.
func (r *deadReader) fetch(ctx context.Context) ([]*jetstream.RawStreamMsg, error) {
	if r.pending == 0 {
		return nil, nil
	}

	verb := "CONSUMER.MSG.NEXT." + r.store.deadName() + "." + r.consumer.CachedInfo().Name
	letters, err := r.pull(ctx, r.store.apiPrefix+verb)
	if err != nil {
		r.close(ctx)
	}
	if len(letters) > 0 { // on a slow connection, every pull may time out halfway
		return letters, nil
	}
	return nil, r.store.explainDenied(verb, err)
}

// pull makes one pull request, and returns the letters that have arrived before any error.
//
// It asks for about one max_payload, so that lease renewals wait no longer than behind one message.
// nats.go cannot limit both the bytes and the number. The first request of a consumer takes one
// letter of any size, because that may have been stored under a larger max_payload.
func (r *deadReader) pull(ctx context.Context, subject string) (letters []*jetstream.RawStreamMsg, err error) {
	nc, cfg := r.store.nc, r.consumer.CachedInfo().Config
	batch, maxBytes := 1, 0
	if r.delivered > 0 {
		batch = min(maxDeadFetch, cmp.Or(cfg.MaxRequestBatch, maxDeadFetch))
		maxBytes = int(nc.MaxPayload()) + replyOverhead
	}

	sub, err := nc.SubscribeSync(nc.NewInbox())
	if err != nil {
		return nil, err
	}
	defer sub.Unsubscribe()
	request := fmt.Appendf(nil, `{"batch":%d,"max_bytes":%d,"no_wait":true}`, batch, maxBytes)
	if err := nc.PublishRequest(subject, sub.Subject, request); err != nil {
		return nil, err
	}

	for len(letters) < batch && r.pending > 0 {
		m, err := sub.NextMsgWithContext(ctx)
		if err != nil {
			return letters, err
		}
		if isStatus(m) && len(letters) > 0 { // such as that the limit of bytes is reached
			break
		}
		letter, err := r.accept(m)
		if err != nil {
			return letters, err
		}
		letters = append(letters, letter)
	}
	return letters, nil
}

// accept returns the letter in m, if that is the consumer's next delivery.
func (r *deadReader) accept(m *nats.Msg) (*jetstream.RawStreamMsg, error) {
	meta, err := m.Metadata()
	if err != nil || meta.Sequence.Consumer != r.delivered+1 {
		return nil, errIncompleteFetch
	}
	r.delivered++
	r.pending = meta.NumPending
	return &jetstream.RawStreamMsg{Subject: m.Subject, Sequence: meta.Sequence.Stream, Header: m.Header, Data: m.Data, Time: meta.Timestamp}, nil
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
