package consume

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/outage"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/names"
)

// RetryKey ends the wait of a key whose message has failed or is postponed, so that its next
// attempt starts at once. If the key's handler is running and then fails or postpones, the next
// attempt starts at once too. So if you remove the cause of a failure and then call RetryKey, the
// handler cannot miss the change. RetryKey does nothing if the key has no unhandled message, and
// never redelivers a skipped message. The error is a [*NameError] for a key that no message can
// have.
//
// RetryKey returns when the key's owner has the request. Its arguments and errors are otherwise
// those of [SkipMessage]. A group can have 100 outstanding requests.
func RetryKey(ctx context.Context, node *fabric.Node, cfg Config, key string) (err error) {
	defer inside.Host(node).Outage.Begin(ctx, outage.EffectIfSent).Explain(&err)

	var req consumerecord.Request
	err = retryAdminStep(ctx, node, func() (err error) {
		req, err = prepareKeyRequest(ctx, node, cfg, key)
		return err
	})
	if err == nil && req.ID != "" {
		err = awaitRequest(ctx, node, cfg.Group, req)
	}
	if err != nil {
		return fmt.Errorf("consume: retry key %q in %s: %w", key, cfg.Group, err)
	}
	return nil
}

// prepareKeyRequest returns the request to retry a key, or the zero value if none is needed. The
// request names no message, because the stored progress may not show the waiting one yet.
func prepareKeyRequest(ctx context.Context, node *fabric.Node, cfg Config, key string) (req consumerecord.Request, err error) {
	progress, done, err := readProgressOfStream(ctx, node, cfg)
	if err != nil {
		return req, err
	}
	defer done()

	// A pending key may come from a subject that the stream no longer has.
	if !progress.isPending(key) {
		if err := checkKey(key, progress.keyToken, storedSubjects(progress.stream.Config)); err != nil {
			return req, err
		}
	}

	m := &Message{Key: key}
	if progress.filter.Partitioned() { // only a message tells the key's partition
		m, err = progress.unhandledMessageOf(ctx, key)
	}
	if m == nil || err != nil {
		return req, err
	}
	req = progress.newAdminRequest(m, true)
	req.Seq = consumerecord.AnySeq
	return req, nil
}

// isPending reports whether a stored cursor lists a key.
func (progress groupProgress) isPending(key string) bool {
	return slices.ContainsFunc(progress.cursors, func(cur consumerecord.Cursor) bool {
		return slices.ContainsFunc(cur.Pending, func(k consumerecord.PendingKey) bool { return k.Key == key })
	})
}

// unhandledMessageOf returns a message of a key that the stored progress does not cover, without
// its data, or nil.
func (progress groupProgress) unhandledMessageOf(ctx context.Context, key string) (found *Message, err error) {
	from := progress.lastSeq
	for _, cur := range progress.cursors {
		from = min(from, cur.Seq)
	}

	// The server filters by the key, unless the key has a character with a meaning in subjects.
	filters := progress.filter.AllSubjects()
	if progress.keyToken > 0 && !strings.Contains(key, ".") && names.Literal(key) {
		prefix := strings.Repeat("*.", progress.keyToken-1) + key
		filters = []string{prefix, prefix + ".>"}
	}

	err = progress.readHeaders(ctx, from, filters, progress.keyToken, true, func(m *Message, _ uint64) bool {
		part := partitionOfMessage(progress.filter, m, len(progress.cursors))
		if m.Key == key && part != noPartition && !progress.cursors[part].Covers(key, m.Sequence) {
			found = m
		}
		return found == nil && m.Sequence < progress.lastSeq
	})
	return found, err
}
