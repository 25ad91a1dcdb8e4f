package embedded

// This file passes a stream's snapshot to the restoring server. Both servers give up if a chunk
// takes 5 s. A snapshot is compressed in blocks of 1 MiB, and a server that syncs each write needs
// far longer than that for a block of small messages. So the snapshot is compressed again, in
// blocks whose size follows the speed of the restoring server.

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/pause"
	"github.com/natsfabric/natsfabric/internal/progress"
)

const (
	// These limit the size of a chunk for the restoring server, before compression.
	minRestoreChunk = 2 << 10
	maxRestoreChunk = 128 << 10
	// targetChunkTime is how much longer a chunk may take than the fastest, which stands for the
	// round trip.
	targetChunkTime = 250 * time.Millisecond

	// The source's chunks are small, because one is read ahead at every snapshotAckInterval.
	snapshotChunkSize   = 16 << 10
	snapshotWindowSize  = 1 << 20
	snapshotAckInterval = time.Second
)

// copyStream restores a snapshot of a stream, with one replica.
func copyStream(ctx context.Context, name string, from, to *nats.Conn) error {
	chunks, err := from.SubscribeSync(from.NewInbox())
	if err != nil {
		return err
	}
	defer chunks.Unsubscribe() // fails on a closed connection only

	request := server.JSApiStreamSnapshotRequest{DeliverSubject: chunks.Subject, ChunkSize: snapshotChunkSize, WindowSize: snapshotWindowSize}
	var snapshot struct {
		Config map[string]any `json:"config"`
		State  map[string]any `json:"state"`
	}
	if err := requestAPI(ctx, from, fmt.Sprintf(server.JSApiStreamSnapshotT, name), request, &snapshot); err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}

	// A server can hang if it restores several replicas at once, so replicateRestored adds them later.
	snapshot.Config["num_replicas"] = 1
	removeHold(snapshot.Config)
	markIncomplete(snapshot.Config, snapshot.State)
	var restore struct {
		Subject string `json:"deliver_subject"`
	}
	begin, cancel := context.WithTimeout(ctx, chunkTimeout)
	defer cancel()
	if err := requestAPI(begin, to, fmt.Sprintf(server.JSApiStreamRestoreT, name), snapshot, &restore); err != nil {
		return fmt.Errorf("restore: %w", err)
	}

	source := &snapshotReader{next: func() (*nats.Msg, error) { return chunks.NextMsgWithContext(ctx) }}
	return forwardSnapshot(ctx, source, to, restore.Subject)
}

// forwardSnapshot sends a snapshot to subject, one chunk at a time.
func forwardSnapshot(ctx context.Context, source *snapshotReader, to *nats.Conn, subject string) error {
	var chunk bytes.Buffer
	decoder := s2.NewReader(source)
	encoder := s2.NewWriter(&chunk, s2.WriterConcurrency(1), s2.WriterBlockSize(maxRestoreChunk))
	fastest := chunkTimeout
	for size := int64(minRestoreChunk); ; {
		chunk.Reset()
		n, err := io.Copy(encoder, io.LimitReader(decoder, size))
		if err := cmp.Or(err, encoder.Flush(), source.keepAlive()); err != nil {
			return fmt.Errorf("snapshot: %w", err)
		}
		if n == 0 {
			break
		}

		sent := time.Now()
		if err := sendChunk(ctx, to, subject, chunk.Bytes()); err != nil {
			return fmt.Errorf("restore: %w", err)
		}
		progress.Report(ctx)

		// The size grows slowly, because a reply shows only how long the previous chunk took.
		took := time.Since(sent)
		fastest = min(fastest, took)
		if took < fastest+targetChunkTime {
			size = min(size+size/8, maxRestoreChunk)
		} else {
			size = max(size/2, minRestoreChunk)
		}
	}

	// The server replies to the end only when it has indexed the stream, which may outlast
	// chunkTimeout.
	if err := requestAPI(ctx, to, subject, []byte{}, nil); err != nil {
		return fmt.Errorf("restore: %w", err)
	}
	return nil
}

// sendChunk sends a chunk to the restoring server. In a cluster, that server's reply with the subject for
// the chunks can arrive before its subscription has propagated. The chunk then has no responder, and
// sendChunk retries.
func sendChunk(ctx context.Context, to *nats.Conn, subject string, piece []byte) error {
	ctx, cancel := context.WithTimeout(ctx, chunkTimeout)
	defer cancel()

	noResponder := func(err error) bool { return errors.Is(err, nats.ErrNoResponders) }
	return pause.Retry(ctx, noResponder, func() error { return requestAPI(ctx, to, subject, piece, nil) })
}

// A snapshotReader reads and acknowledges the chunks of a snapshot.
type snapshotReader struct {
	next    func() (*nats.Msg, error)
	unread  bytes.Buffer
	ackedAt time.Time
	ended   bool // the last chunk has arrived
}

func (r *snapshotReader) Read(p []byte) (int, error) {
	if r.unread.Len() == 0 && !r.ended {
		if err := r.receiveChunk(); err != nil {
			return 0, err
		}
	}
	return r.unread.Read(p)
}

// keepAlive reads a chunk ahead if the source would otherwise wait too long for an acknowledgement.
func (r *snapshotReader) keepAlive() error {
	if r.ended || time.Since(r.ackedAt) < snapshotAckInterval {
		return nil
	}
	return r.receiveChunk()
}

func (r *snapshotReader) receiveChunk() error {
	chunk, err := r.next()
	if err != nil {
		return err
	}
	if status := chunk.Header.Get("Status"); status != "" && status != "204" {
		return fmt.Errorf("%s %s", status, chunk.Header.Get("Description"))
	}

	r.unread.Write(chunk.Data)
	r.ended = len(chunk.Data) == 0
	r.ackedAt = time.Now()
	if chunk.Reply == "" {
		return nil
	}
	return chunk.Respond(nil)
}
