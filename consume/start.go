package consume

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/advice"
	"github.com/natsfabric/natsfabric/internal/bucketkey"
	"github.com/natsfabric/natsfabric/internal/consumerecord"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// loadOrCreateStart returns the group's start record, and writes it if there is none.
func (c *Consumer) loadOrCreateStart(ctx context.Context, info *jetstream.StreamInfo, filter *consumerecord.Filter) (s consumerecord.Start, err error) {
	key := consumerecord.StartKey(c.cfg.Group)
	err = updateRecord(ctx, c.bucket, key, 0, func(old []byte) ([]byte, error) {
		c.isNew = false
		if old != nil { // another member may have written it first
			var ok bool
			if s, ok = consumerecord.ParseStart(old); !ok {
				return nil, fmt.Errorf("%w: record %s is not a valid start record; use another group name", ErrMismatch, key)
			}
			return old, c.checkStart(ctx, s, filter)
		}
		if s, err = c.newStartRecord(ctx, info, filter); err != nil {
			return nil, err
		}
		return json.Marshal(s)
	})
	return s, err
}

// checkStart returns ErrMismatch if a group with the start s reads other messages than this member, or by another key.
func (c *Consumer) checkStart(ctx context.Context, s consumerecord.Start, filter *consumerecord.Filter) error {
	if s.Stream == "" {
		cur, ok, err := c.anyCursor(ctx)
		if !ok || err != nil {
			return err
		}
		s.Stream, s.KeyToken = cur.Stream, cur.KeyToken
	}
	if consumerecord.CursorStream(s.Stream, s.Filter) == consumerecord.CursorStream(c.cfg.Stream, filter) && s.KeyToken == c.cfg.KeyToken {
		return nil
	}
	if s.Stream == c.cfg.Stream && s.Filter.Partitioned() && filter.Partitioned() && s.Filter.Partitions != filter.Partitions && c.cfg.Partitions == 0 {
		return errRenumbered(c.cfg, s.Filter.Partitions, filter.Partitions)
	}
	settings := fmt.Sprintf("stream %s with key token %d", s.Stream, s.KeyToken)
	if s.Filter != nil || filter != nil && s.Stream == c.cfg.Stream {
		settings += ", " + s.Filter.String()
	}
	return fmt.Errorf("%w: group %s reads %s; use these settings, or another group name", ErrMismatch, c.cfg.Group, settings)
}

// newStartRecord returns the start record for a group that has none. Such a group need not be new: release
// 0.2.0 may have started it, or its cursors in the output stream may have outlived the bucket.
func (c *Consumer) newStartRecord(ctx context.Context, info *jetstream.StreamInfo, filter *consumerecord.Filter) (consumerecord.Start, error) {
	s := consumerecord.Start{Partitions: consumerecord.LegacyPartitions, Created: info.Created, Stream: c.cfg.Stream, KeyToken: c.cfg.KeyToken}
	if filter != nil { // such a group cannot be from an earlier release
		s.Filter, s.Partitions, s.Level = filter, filter.Partitions, levelPendingKeys
	}
	cur, ok, err := c.anyCursor(ctx)
	if err != nil {
		return s, err
	}
	if ok {
		if filter == nil && cur.Partitions == consumerecord.DefaultPartitions {
			s.Partitions = consumerecord.DefaultPartitions
		}
		return s, c.checkStart(ctx, consumerecord.Start{Stream: cur.Stream, KeyToken: cur.KeyToken}, filter)
	}
	e, err := c.bucket.Get(ctx, bucketkey.View(bucketkey.GroupRoster(c.cfg.Group)))
	if err != nil {
		return s, err
	}
	units := 0
	c.isNew = true
	if v, err := roster.ParseView(e); err == nil && e.Value != nil {
		units = v.Units
	}
	if units == 0 {
		s.Level = levelDeltaCursors
	}
	if filter == nil && (units == 0 || units == consumerecord.DefaultPartitions) {
		s.Partitions = consumerecord.DefaultPartitions
	}
	s.LastAt = info.State.LastTime
	s.Seq, err = c.cfg.Start.position(ctx, c.lookup, info)
	return s, err
}

// position returns the sequence after which a group with this start begins. It is never before the stream's first message,
// because messages that were deleted before the group began are not lost to it.
func (s Start) position(ctx context.Context, lookup *messageLookup, info *jetstream.StreamInfo) (uint64, error) {
	state := info.State
	switch {
	case s.New:
		return state.LastSeq, nil
	case !s.At.IsZero():
		m, err := lookup.headerSince(ctx, s.At)
		if m == nil {
			return state.LastSeq, err
		}
		return m.Sequence - 1, err
	case s.Sequence > state.LastSeq+1:
		return 0, &ConfigError{"Start", fmt.Sprintf("stream %s ends at sequence %d, so the group cannot start at %d", info.Config.Name, state.LastSeq, s.Sequence)}
	}
	return max(state.FirstSeq, s.Sequence, 1) - 1, nil
}

// warnIfStartIgnored logs that Config.Start has no effect on a group that exists. Whoever sets it there usually wants a replay.
func (c *Consumer) warnIfStartIgnored() {
	if c.isNew || c.cfg.Start == (Start{}) {
		return
	}
	reset := advice.For(c.node.Cluster(), c.node.Env()).Command("consumer reset %s --from WHERE", c.cfg.Group)
	c.cfg.Logger.Warn("the group exists, so it continues from its progress and ignores --from (Config.Start); to move it, stop its members and run: "+reset,
		"stream", c.cfg.Stream, "group", c.cfg.Group)
}

// anyCursor returns one of the group's cursors, if it has any.
func (c *Consumer) anyCursor(ctx context.Context) (cur consumerecord.Cursor, ok bool, err error) {
	if c.output.enabled() {
		m, err := c.output.lastOutputCursor(ctx)
		if cur, ok = consumerecord.ParseCursor(m.Data); ok || err != nil {
			return cur, ok, err
		}
	}
	keys, err := c.bucket.Keys(ctx, consumerecord.AllValues(c.cfg.Group))
	for _, key := range keys {
		if _, isCursor := consumerecord.PartitionOfKey(c.cfg.Group, key); isCursor {
			e, err := c.bucket.Get(ctx, key)
			if cur, ok = consumerecord.ParseCursor(e.Value); ok || err != nil {
				return cur, ok, err
			}
		}
	}
	return cur, false, err
}
