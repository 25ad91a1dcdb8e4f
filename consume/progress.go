package consume

import (
	"cmp"
	"context"
	"encoding/json"
	"strconv"
	"strings"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/token"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A groupProgress is what a group has stored, and the stream that it reads.
type groupProgress struct {
	streamClient
	keyToken int
	filter   *streamFilter
	lastSeq  uint64   // the end of the stream
	cursors  []cursor // by partition
	// unlistedUpTo is the highest sequence that may belong to a skipped message which the cursors do not list. It is 0 if the
	// stream has deleted all such messages, or an operator has dismissed them.
	unlistedUpTo uint64
}

// readProgress reads the progress of a group. If there is no error, the caller must call done.
func readProgress(ctx context.Context, node *fabric.Node, cfg Config) (progress groupProgress, done func(), err error) {
	if err := token.Check("group", cfg.Group); err != nil {
		return progress, nil, err
	}
	entries, err := inside.Host(node).Session.Bucket().List(ctx, lease.KeyValue(cfg.Group, "*"))
	if err != nil {
		return progress, nil, err
	}
	g := parseGroupRecords(cfg.Group, entries)
	progress.name, progress.keyToken, progress.filter, progress.cursors = g.start.Stream, g.start.KeyToken, g.start.Filter, g.cursors
	if progress.cursors == nil {
		return progress, nil, ErrNoGroup
	}
	progress.js, done, err = openJetStream(ctx, node, cfg)
	if err != nil {
		return progress, nil, err
	}
	progress.node = node
	info, err := progress.info(ctx)
	if err != nil {
		done()
		return progress, nil, err
	}
	progress.lastSeq = info.State.LastSeq
	for i := range progress.cursors {
		progress.cursors[i].rebase(info, g.start)
		if seq := progress.cursors[i].skipped().Unlisted; seq >= info.State.FirstSeq && seq > g.dismissal.Unlisted[i] {
			progress.unlistedUpTo = max(progress.unlistedUpTo, seq)
		}
	}
	return progress, done, nil
}

// message returns the message with a sequence, without its data, or nil if the stream does not have it.
func (progress groupProgress) message(ctx context.Context, seq uint64, keyToken int) (*Message, error) {
	m, _, err := newLookup(progress.streamClient, keyToken, true).headerFrom(ctx, seq)
	if m == nil || m.Sequence != seq {
		return nil, err
	}
	return m, nil
}

// groupRecords is what the bucket has of one group.
type groupRecords struct {
	start     startRecord // completed from a cursor, if an earlier release has started the group
	cursors   []cursor    // by partition; nil if the group has stored none
	dismissal wire.Dismissal
}

// parseGroupRecords picks the records of a group from entries of the bucket.
func parseGroupRecords(group string, entries []kv.Entry) (g groupRecords) {
	for _, e := range entries {
		if e.Key == lease.KeyValue(group, "start") {
			_ = json.Unmarshal(e.Value, &g.start) // members refuse an invalid record
		}
		if e.Key == lease.KeyValue(group, wire.ValueDismissal) {
			_ = json.Unmarshal(e.Value, &g.dismissal) // an invalid record dismisses nothing
		}
	}
	for _, e := range entries {
		number, isCursor := strings.CutPrefix(e.Key, lease.KeyValue(group, "cursor-"))
		part, err := strconv.Atoi(number)
		if !isCursor || err != nil {
			continue
		}
		cur, ok := parseCursor(e.Value)
		// A process of release 0.2.0 may leave cursors for another number of partitions before it exits.
		if !ok || !validPartitions(cur.partitions(), g.start.Filter) || cur.partitions() != cmp.Or(g.start.Partitions, cur.partitions()) {
			continue
		}
		if g.cursors == nil {
			if g.start.Filter == nil {
				g.start.Stream, g.start.KeyToken, g.start.Partitions = cur.Stream, cur.KeyToken, cur.partitions()
			}
			g.cursors = make([]cursor, cur.partitions())
		}
		if 0 <= part && part < len(g.cursors) {
			g.cursors[part] = cur
		}
	}
	return g
}
