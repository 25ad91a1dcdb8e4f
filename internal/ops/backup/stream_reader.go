package backup

import (
	"cmp"
	"context"
	"errors"
	"sync"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
)

const (
	// windowBytes limits what is in flight, because leases may share a link between servers.
	windowBytes = 2 << 20
	// maxParallelRequests is the limit that remains if large messages follow small ones. That many
	// replies with 1 MiB in Base64 cross a link of 2 MB/s within the server's write deadline.
	maxParallelRequests = 14
)

// A streamReader returns the messages that follow the copy of a stream, in order.
//
// It prefers a consumer, which is faster, and gets a new value before the next one replaces it. It
// sends requests to the leader whenever the consumer delivers nothing, because only the leader can
// tell a deleted message from a lagging replica.
type streamReader struct {
	client     streamcopy.Client
	stream     *Stream
	maxPayload int64
	// headersOnly says that the caller needs no data. Requests return the data anyway.
	headersOnly bool

	// onlyRequests is set for a queue, whose messages a consumer would remove or keep, and once the
	// server has refused a consumer.
	onlyRequests bool
	consumer     *consumer            // nil until it is needed, and after it has failed
	fetched      []streamcopy.Message // by requests, and not returned yet
	parallel     int64                // how many requests to send next
}

func newStreamReader(c streamcopy.Client, s *Stream) *streamReader {
	return &streamReader{client: c, stream: s, maxPayload: c.Conn.MaxPayload(), onlyRequests: s.Config.IsQueue(), parallel: 1}
}

// next returns the first message after the stream's LastSeq, which must be below end. end is a
// sequence that the leader has reached.
func (r *streamReader) next(ctx context.Context, end uint64) (m streamcopy.Message, found bool, err error) {
	if len(r.fetched) == 0 && !r.onlyRequests {
		if m, err := r.consume(ctx); err == nil {
			return m, true, nil
		}
		r.close(ctx) // if the cause lasts, the requests fail too, and report it
	}

	if len(r.fetched) == 0 {
		if err := r.fetchConfirmed(ctx, end); err != nil || len(r.fetched) == 0 {
			return m, false, err
		}
	}
	m = r.fetched[0]
	r.fetched = r.fetched[1:]
	return m, true, nil
}

func (r *streamReader) consume(ctx context.Context) (streamcopy.Message, error) {
	if r.consumer == nil {
		r.consumer = newConsumer(r.client, r.stream.Name)
		if err := r.consumer.create(ctx, r.stream.LastSeq+1, r.headersOnly); err != nil {
			_, refused := errors.AsType[*jetstream.APIError](err)
			r.onlyRequests = refused && !jsapi.IsUnavailable(err)
			return streamcopy.Message{}, err
		}
	}

	for {
		// A replica that is behind the copy may begin earlier than it was asked to.
		if m, err := r.consumer.next(ctx); err != nil || m.Seq > r.stream.LastSeq {
			return m, err
		}
	}
}

// fetchConfirmed believes that there are no more messages only after a second reply. The first may
// come from a server that has just lost its leadership, and does not have the newest messages.
func (r *streamReader) fetchConfirmed(ctx context.Context, end uint64) error {
	if err := r.fetch(ctx, end); err != nil || len(r.fetched) > 0 {
		return err
	}
	if _, err := readCurrentInfo(ctx, r.client, r.stream, end); err != nil {
		return err
	}
	return r.fetch(ctx, end)
}

// fetch requests the next few sequences in parallel. Each reply has the first message from its
// sequence on, so together they skip none.
func (r *streamReader) fetch(ctx context.Context, end uint64) error {
	last := r.stream.LastSeq
	n := min(uint64(r.parallel), end-last)
	replies := make([]streamcopy.Message, n)
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { replies[i], errs[i] = r.client.NextMessage(ctx, r.stream.Name, last+1+i) })
	}
	wg.Wait()
	if err := cmp.Or(errs...); err != nil {
		return err
	}

	largest := int64(1)
	for _, m := range replies {
		if m.Seq == 0 {
			break
		}
		if m.Seq > last {
			r.fetched = append(r.fetched, m)
			last = m.Seq
			largest = max(largest, m.Size())
		}
	}
	// In a stream with many gaps, further requests would only return the same message.
	r.parallel = max(1, min(2*int64(len(r.fetched)), windowBytes/largest, maxParallelRequests))
	return nil
}

// close deletes the consumer. The reader creates another if it is used again.
func (r *streamReader) close(ctx context.Context) {
	if r.consumer != nil {
		r.consumer.delete(ctx)
		r.consumer = nil
	}
}
