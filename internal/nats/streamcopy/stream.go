package streamcopy

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
	"github.com/natsfabric/natsfabric/internal/nats/replicas"
)

// StreamInfo has the fields of the server's stream info that a copy needs.
type StreamInfo struct {
	Config  Config     `json:"config"`
	Created time.Time  `json:"created"`
	State   State      `json:"state"`
	Cluster replicaSet `json:"cluster"`
	Now     time.Time  `json:"ts"` // by the server's clock
}

// State describes the contents of a stream or a snapshot.
type State struct {
	Messages  uint64    `json:"messages"`
	Bytes     uint64    `json:"bytes"`
	FirstSeq  uint64    `json:"first_seq"`
	FirstTime time.Time `json:"first_ts"`
	LastSeq   uint64    `json:"last_seq"`
	LastTime  time.Time `json:"last_ts"`
	Consumers int       `json:"consumer_count"`
}

// IsUnused reports whether the stream has never held a message.
func (info StreamInfo) IsUnused() bool {
	beforeFirst := uint64(max(info.Config.Int("first_seq"), 1) - 1)
	return info.State.Messages == 0 && info.State.LastSeq <= beforeFirst
}

// IsNotFound reports whether err says that a stream does not exist.
func IsNotFound(err error) bool { return jsapi.HasCode(err, jetstream.JSErrCodeStreamNotFound) }

// ReadStream returns the settings and the state of a stream, possibly from an outdated replica.
func (c Client) ReadStream(ctx context.Context, name string) (info StreamInfo, err error) {
	err = c.Retry(ctx, "STREAM.INFO."+name, nil, &info)
	return info, err
}

// ReadCurrent is [Client.ReadStream] for a caller that acts on the stream's state. It retries until
// a leader with a majority replies, or ctx ends.
func (c Client) ReadCurrent(ctx context.Context, name string) (info StreamInfo, err error) {
	hasNoLeader := func(err error) bool { return jsapi.HasCode(err, jsapi.Unavailable) }
	err = pause.Retry(ctx, hasNoLeader, func() (err error) {
		info, err = c.ReadStream(ctx, name)
		if err != nil {
			return err
		}
		return replicas.CheckLeader(&info.Cluster.ClusterInfo)
	})
	return info, err
}

// UpdateStream stores a stream's configuration after change has edited it.
func (c Client) UpdateStream(ctx context.Context, name string, change func(Config)) error {
	info, err := c.ReadStream(ctx, name)
	if err != nil {
		return err
	}
	change(info.Config)
	return retryPlacement(ctx, func() error { return c.Retry(ctx, "STREAM.UPDATE."+name, info.Config, nil) })
}

// DeleteStream deletes a stream, if it exists.
func (c Client) DeleteStream(ctx context.Context, name string) error {
	err := c.Retry(ctx, "STREAM.DELETE."+name, nil, nil)
	if IsNotFound(err) {
		return nil
	}
	return err
}

// ListStreams returns the names of all streams.
func (c Client) ListStreams(ctx context.Context) (names []string, err error) {
	for {
		var page struct {
			Total   int      `json:"total"`
			Streams []string `json:"streams"`
		}
		if err := c.Retry(ctx, "STREAM.NAMES", map[string]int{"offset": len(names)}, &page); err != nil {
			return nil, err
		}
		names = append(names, page.Streams...)
		if len(page.Streams) == 0 || len(names) >= page.Total {
			return names, nil
		}
	}
}

// A Message is a message as its stream stores it.
type Message struct {
	Subject string    `json:"subject"`
	Seq     uint64    `json:"seq"`
	Header  []byte    `json:"hdrs"`
	Data    []byte    `json:"data"`
	Time    time.Time `json:"time"`
}

// Size returns the bytes that count towards max_payload and max_msg_size.
func (m Message) Size() int64 { return int64(len(m.Header) + len(m.Data)) }

// NextMessage asks a stream's leader for the first message from seq on. Seq is 0 if there is none.
func (c Client) NextMessage(ctx context.Context, stream string, seq uint64) (Message, error) {
	return c.readMessage(ctx, stream, map[string]any{"seq": seq, "next_by_subj": ">"})
}

// FirstMessage asks a stream's leader for the first message that matches filter. Seq is 0 if there
// is none.
func (c Client) FirstMessage(ctx context.Context, stream, filter string) (Message, error) {
	return c.readMessage(ctx, stream, map[string]any{"seq": 1, "next_by_subj": filter})
}

func (c Client) readMessage(ctx context.Context, stream string, request map[string]any) (Message, error) {
	var reply struct {
		Message Message `json:"message"`
	}
	err := c.Retry(ctx, "STREAM.MSG.GET."+stream, request, &reply)
	if jsapi.HasCode(err, jetstream.JSErrCodeMessageNotFound) {
		return Message{}, nil
	}
	return reply.Message, err
}
