package backup

// This file has the private formats of nats-server 2.15 on which a restore relies. The backup file
// does not depend on them.

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/nats-io/nats-server/v2/server/archive"

	"github.com/natsfabric/natsfabric/internal/base/progress"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
)

// A snapshot is a stream as the server shall restore it. Publishing the messages instead would
// change their sequences and times, and so restart every consumer group.
type snapshot struct {
	config    streamcopy.Config
	state     streamcopy.State
	consumers []streamcopy.Consumer
	failed    map[string]deliveryCounts // by the consumer's name; see failedMessages
	messages  func(visit func(streamcopy.Message) error) error
}

// send creates the stream with one replica.
func (s snapshot) send(ctx context.Context, c streamcopy.Client) error {
	r, w := io.Pipe()
	var wg sync.WaitGroup
	wg.Go(func() { w.CloseWithError(s.encode(ctx, w)) })
	defer wg.Wait()
	defer r.Close()
	return c.SendSnapshot(ctx, streamcopy.Restore, streamcopy.Snapshot{Config: s.config, State: s.state, Content: r})
}

// encode writes the state, the consumers, the messages, and an empty entry that marks the end.
func (s snapshot) encode(ctx context.Context, w io.Writer) error {
	buffered := bufio.NewWriterSize(w, fileBufferBytes)
	entries := archive.NewWriter(buffered)
	if err := writeJSONEntry(entries, "state.json", s.state); err != nil {
		return err
	}
	for _, c := range s.consumers {
		state := map[string]any{"delivered": c.AckFloor, "ack_floor": c.AckFloor, "redelivered": s.failed[c.Name]}
		if err := writeJSONEntry(entries, "consumers/"+c.Name, map[string]any{"config": c.Config, "state": state}); err != nil {
			return err
		}
	}

	var written uint64
	err := s.messages(func(m streamcopy.Message) error {
		if isProgressDue(written, m) {
			progress.Describe(ctx, "%s: restored %d of %d messages", s.config.Text("name"), written, s.state.Messages)
		}
		written++
		return writeEntry(entries, m)
	})
	if err != nil {
		return err
	}
	return errors.Join(entries.WriteHeader(&archive.Header{}), entries.Close(), buffered.Flush())
}

func writeJSONEntry(w *archive.Writer, name string, value any) error {
	data, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return writeEntry(w, streamcopy.Message{Subject: name, Data: data, Time: time.Now()})
}

func writeEntry(w *archive.Writer, m streamcopy.Message) error {
	err := w.WriteHeader(&archive.Header{
		Name:        m.Subject,
		Sequence:    m.Seq,
		Timestamp:   m.Time.UnixNano(),
		HeaderSize:  int64(len(m.Header)),
		PayloadSize: int64(len(m.Data)),
	})
	for _, part := range [][]byte{m.Header, m.Data} {
		if err == nil && len(part) > 0 {
			_, err = w.Write(part)
		}
	}
	return err
}

// storedSize returns the bytes with which m counts towards its stream's max_bytes.
func storedSize(config streamcopy.Config, m streamcopy.Message) int64 {
	const memoryOverhead, fileOverhead, headerOverhead = 16, 30, 4
	size := int64(len(m.Subject)) + m.Size()
	switch {
	case config.Text("storage") == "memory":
		return size + memoryOverhead
	case len(m.Header) > 0:
		return size + fileOverhead + headerOverhead
	}
	return size + fileOverhead
}

// withoutIgnoredTTL returns the header of m, in which it renames a TTL that has passed in a stream
// without allow_msg_ttl. A mirror keeps such a message, but a restoring server would skip it. Other
// TTLs stay, because "never" exempts a message from max_age in every stream. The new name has the
// same length, so that the message keeps its size.
func withoutIgnoredTTL(config streamcopy.Config, m streamcopy.Message) []byte {
	if obeyed, _ := config["allow_msg_ttl"].(bool); obeyed || len(m.Header) == 0 {
		return m.Header
	}
	// The server checks the TTL a little later, and by its own clock.
	const noMaxAge = 0
	if !hasExpired(m, noMaxAge, time.Now().Add(maxClockSkew)) {
		return m.Header
	}
	return bytes.ReplaceAll(m.Header, []byte("\r\nNats-TTL:"), []byte("\r\nOrig-TTL:"))
}
