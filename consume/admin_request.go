package consume

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/pause"
)

const (
	// maxRequests is how many requests may wait in a group.
	maxRequests = 100
	// maxRetryCrashes is after how many crashes a message that has come back is skipped again. The first may be another's fault.
	maxRetryCrashes = 2
)

// An adminRequest asks the owner of a key to skip a message, or to try it. The owner removes the request when the partition's
// record says that it is done. So the request outlasts moves and crashes.
type adminRequest struct {
	ID       string    `json:"id"`
	Seq      uint64    `json:"seq"`
	Key      string    `json:"key"`
	Time     time.Time `json:"time"` // of the message: another one can get its sequence
	Retry    bool      `json:"retry,omitempty"`
	KeyHex   string    `json:"hex,omitempty"`   // the bytes of the key, if JSON may have replaced some in Key
	Attempts int       `json:"begun,omitempty"` // how many attempts have begun, without those that were stopped in good order
}

func (req adminRequest) key() string {
	key, _ := hex.DecodeString(req.KeyHex)
	return cmp.Or(string(key), req.Key)
}

func requestsKey(group string) string { return lease.KeyValue(group, "requests") }

// SkipMessage lets a group give up the message with a sequence, as if it had used up Config.Attempts. If its handler runs, the
// handler's context ends with [ErrSkipped]. SkipMessage returns when the group has gone past the message. If ctx ends
// first, the error wraps [ErrPending], and the request stays until the group comes to the message.
//
// node may be passive. Only the fields Group, Stream (optional) and JetStream of cfg are used. The error wraps [ErrNoMessage] if the stream
// does not have the message, or if the group is past it already.
func SkipMessage(ctx context.Context, node *fabric.Node, cfg Config, seq uint64) error {
	if err := submitRequest(ctx, node, cfg, adminRequest{Seq: seq}); err != nil {
		return fmt.Errorf("consume: skip %d in %s: %w", seq, cfg.Group, err)
	}
	return nil
}

// RetryMessage lets a group try the message with a sequence. If the message is stuck, its next attempt begins at once. If the
// group has skipped the message, it gets one more attempt, between the later messages of its key: so it is out of order. If
// that attempt fails, the message is skipped again. If the attempt is stopped, the next owner repeats it. After two
// crashes, the message is skipped again. RetryMessage returns when the attempt begins. The rest is as for [SkipMessage].
//
// A message that has succeeded is not delivered again: the error wraps [ErrNoMessage], or the request has no effect if the
// success was not stored yet. A group remembers about 32,000 skipped messages. It cannot check a request for an older
// message, or for one from the time when release 0.3.0 or earlier ran it, and then always redelivers the message.
func RetryMessage(ctx context.Context, node *fabric.Node, cfg Config, seq uint64) error {
	if err := submitRequest(ctx, node, cfg, adminRequest{Seq: seq, Retry: true}); err != nil {
		return fmt.Errorf("consume: retry %d in %s: %w", seq, cfg.Group, err)
	}
	return nil
}

// submitRequest stores a request, and waits until it is gone, or its attempt has begun.
func submitRequest(ctx context.Context, node *fabric.Node, cfg Config, req adminRequest) error {
	p, done, err := readProgress(ctx, node, cfg)
	if err != nil {
		return err
	}
	defer done()
	if cfg.Stream != "" && cfg.Stream != p.name {
		return fmt.Errorf("%w: it reads stream %s", ErrMismatch, p.name)
	}
	var m *Message
	if req.Seq > 0 {
		m, err = p.message(ctx, req.Seq, p.keyToken)
	}
	if m != nil && strings.ContainsRune(m.Key, utf8.RuneError) { // only a consumer gets the subject as it is
		err = p.readHeaders(ctx, req.Seq-1, p.keyToken, true, func(exact *Message, _ uint64) bool {
			req.KeyHex = hex.EncodeToString([]byte(exact.Key))
			return false
		})
	}
	if err != nil {
		return err
	}
	if m == nil {
		return fmt.Errorf("%w: stream %s does not have it", ErrNoMessage, p.name)
	}
	req.ID, req.Key, req.Time = nuid.Next(), m.Key, m.Time.UTC()
	switch progress := &p.cursors[partitionOf(req.key(), len(p.cursors))]; {
	case !progress.covers(req.key(), req.Seq):
	case !req.Retry:
		return fmt.Errorf("%w: the group is past it", ErrNoMessage)
	case !progress.skipped().mayContain(req.Seq):
		return fmt.Errorf("%w: the group has handled it successfully, and only a stuck or skipped message can be retried", ErrNoMessage)
	}
	b := inside.Host(node).Session.Bucket()
	err = editRequests(ctx, b, cfg.Group, func(list []adminRequest) ([]adminRequest, error) {
		if list = slices.DeleteFunc(list, func(other adminRequest) bool { return other.Seq == req.Seq }); len(list) >= maxRequests {
			return nil, fmt.Errorf("%d requests wait already: start a member of the group", len(list))
		}
		return append(list, req), nil
	})
	for waits := true; err == nil && waits; {
		pause.For(ctx, pollInterval)
		err = editRequests(ctx, b, cfg.Group, func(list []adminRequest) ([]adminRequest, error) {
			waits = slices.Contains(list, req)
			return list, nil
		})
		if err != nil && ctx.Err() != nil {
			return fmt.Errorf("%w: %w", ErrPending, context.Cause(ctx))
		}
	}
	return err
}

// editRequests replaces the requests of a group by what f makes of them.
func editRequests(ctx context.Context, b *kv.Bucket, group string, f func([]adminRequest) ([]adminRequest, error)) error {
	return updateRecord(ctx, b, requestsKey(group), 0, func(old []byte) ([]byte, error) {
		var list []adminRequest
		_ = json.Unmarshal(old, &list) // without a record there are none
		list, err := f(list)
		if err != nil || len(list) == 0 {
			return nil, err
		}
		return json.Marshal(list)
	})
}
