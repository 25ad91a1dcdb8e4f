package streamcopy

// A restoring server gives up if a chunk of the snapshot takes 5 s. One that syncs each write needs
// far longer than that for 1 MiB of small messages, which is the usual block of a compressed
// snapshot. So this file compresses it in blocks whose size follows the speed of that server.

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/base/progress"
)

const (
	// These limit the size of a chunk for the restoring server, before compression.
	minRestoreChunk = 2 << 10
	maxRestoreChunk = 128 << 10
	// targetChunkTime is how much longer a chunk may take than the fastest, which stands for the
	// round trip.
	targetChunkTime = 250 * time.Millisecond
)

// A Snapshot is a stream in the form from which a server restores it.
type Snapshot struct {
	Config  Config    `json:"config"`
	State   State     `json:"state"`
	Content io.Reader `json:"-"` // not compressed
}

// SendSnapshot creates a stream with the mark and one replica. A server can hang if it restores
// several replicas at once, so [Client.Create] adds them later.
//
// After an error, the stream may exist with a part of its messages.
func (c Client) SendSnapshot(ctx context.Context, mark Mark, s Snapshot) error {
	s.Config = maps.Clone(s.Config)
	s.Config.SetInt("num_replicas", 1)
	mark.set(s.Config, s.State)

	var reply struct {
		Subject string `json:"deliver_subject"`
	}
	begin, cancel := context.WithTimeout(ctx, maxReplyTimeout)
	defer cancel()
	if err := c.Request(begin, "STREAM.RESTORE."+s.Config.Text("name"), s, &reply); err != nil {
		return fmt.Errorf("restore: %w", err)
	}
	return c.sendChunks(ctx, reply.Subject, s.Content)
}

// sendChunks sends a snapshot to subject, one chunk at a time.
func (c Client) sendChunks(ctx context.Context, subject string, snapshot io.Reader) error {
	var chunk bytes.Buffer
	encoder := s2.NewWriter(&chunk, s2.WriterConcurrency(1), s2.WriterBlockSize(maxRestoreChunk))
	fastest := maxReplyTimeout
	for size := int64(minRestoreChunk); ; {
		chunk.Reset()
		n, err := io.Copy(encoder, io.LimitReader(snapshot, size))
		if err := cmp.Or(err, encoder.Flush()); err != nil {
			return fmt.Errorf("snapshot: %w", err)
		}
		if n == 0 {
			break
		}

		sent := time.Now()
		if err := c.sendChunk(ctx, subject, chunk.Bytes()); err != nil {
			return fmt.Errorf("restore: %w", err)
		}
		progress.Report(ctx)

		// The size grows slowly, because a reply shows only how long the previous chunk took.
		took := time.Since(sent)
		fastest = min(fastest, took)
		if took < fastest+targetChunkTime {
			size = min(size+size/8, maxRestoreChunk, c.Conn.MaxPayload()/2)
		} else {
			size = max(size/2, minRestoreChunk)
		}
	}

	// The server replies to the end only when it has indexed the stream, which may outlast
	// maxReplyTimeout.
	if err := c.requestRaw(ctx, subject, nil, nil); err != nil {
		return fmt.Errorf("restore: %w", err)
	}
	return nil
}

// sendChunk sends a chunk to the restoring server. In a cluster, that server's reply with the
// subject for the chunks can arrive before its subscription has propagated. The chunk then has no
// responder, and sendChunk retries.
func (c Client) sendChunk(ctx context.Context, subject string, chunk []byte) error {
	ctx, cancel := context.WithTimeout(ctx, maxReplyTimeout)
	defer cancel()

	noResponder := func(err error) bool { return errors.Is(err, nats.ErrNoResponders) }
	return pause.Retry(ctx, noResponder, func() error { return c.requestRaw(ctx, subject, chunk, nil) })
}
