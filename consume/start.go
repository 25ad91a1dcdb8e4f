package consume

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/roster"
)

// The number of a group's partitions never changes: if it doubled, the new partitions would start while
// other members still handle messages of the same keys. New groups have defaultPartitions. Groups have
// legacyPartitions if release 0.2.0 has started them, or release 0.3.0 on a fabric of level 2.
const (
	legacyPartitions  = 1024
	defaultPartitions = 64
)

// validPartitions reports whether a group can have n partitions.
func validPartitions(n int) bool { return n == legacyPartitions || n == defaultPartitions }

// A startRecord has the settings of a group that never change. The first member writes it.
type startRecord struct {
	Partitions int `json:"partitions"`
	Level      int `json:"level,omitempty"` // the format level that its records may use; 0 if release 0.2.0 has started the group
	// A partition without a cursor starts after Seq, in the stream with this creation time.
	Created time.Time `json:"created"`
	Seq     uint64    `json:"seq,omitempty"`
	// LastAt is the time of the stream's newest message when the group began. It tells a restored stream from a recreated one.
	LastAt time.Time `json:"last_at,omitzero"`
	// Stream and KeyToken are what the members must agree on. Releases before 0.4.0 store them only in cursors.
	Stream   string `json:"stream,omitempty"`
	KeyToken int    `json:"key_token,omitempty"`

	noProgress bool // this member has found no cursor of the group
}

// loadOrCreateStart returns the group's start record, and writes it if there is none.
func (c *Consumer) loadOrCreateStart(ctx context.Context, info *jetstream.StreamInfo) (s startRecord, err error) {
	key := lease.KeyValue(c.cfg.Group, "start")
	err = updateRecord(ctx, c.bucket, key, 0, func(old []byte) ([]byte, error) {
		s = startRecord{}
		if old != nil { // another member may have written it first
			if json.Unmarshal(old, &s) != nil || !validPartitions(s.Partitions) {
				return nil, fmt.Errorf("%w: record %s is not a valid start record; use another group name", ErrMismatch, key)
			}
			return old, c.checkStart(ctx, s)
		}
		if s, err = c.newStartRecord(ctx, info); err != nil {
			return nil, err
		}
		return json.Marshal(s)
	})
	return s, err
}

// checkStart returns ErrMismatch if a group with the start s reads other messages than this member, or by another key.
func (c *Consumer) checkStart(ctx context.Context, s startRecord) error {
	if s.Stream == "" {
		cur, ok, err := c.anyCursor(ctx)
		if !ok || err != nil {
			return err
		}
		s.Stream, s.KeyToken = cur.Stream, cur.KeyToken
	}
	if s.Stream != c.cfg.Stream || s.KeyToken != c.cfg.KeyToken {
		return fmt.Errorf("%w: group %s reads stream %s with key token %d; use these settings, or another group name",
			ErrMismatch, c.cfg.Group, s.Stream, s.KeyToken)
	}
	return nil
}

// newStartRecord returns the start record for a group that has none. Such a group need not be new: release
// 0.2.0 may have started it, or its cursors in the output stream may have outlived the bucket.
func (c *Consumer) newStartRecord(ctx context.Context, info *jetstream.StreamInfo) (startRecord, error) {
	s := startRecord{Partitions: legacyPartitions, Created: info.Created, Stream: c.cfg.Stream, KeyToken: c.cfg.KeyToken}
	cur, ok, err := c.anyCursor(ctx)
	if err != nil {
		return s, err
	}
	if ok {
		if cur.Partitions == defaultPartitions {
			s.Partitions = defaultPartitions
		}
		s.Stream, s.KeyToken = cur.Stream, cur.KeyToken
		return s, c.checkStart(ctx, s)
	}
	e, err := c.bucket.Get(ctx, lease.KeyView(lease.RosterGroup(c.cfg.Group)))
	if err != nil {
		return s, err
	}
	units := 0
	s.noProgress = true
	if v, err := roster.ParseView(e); err == nil && e.Value != nil {
		units = v.Units
	}
	if units == 0 {
		s.Level = levelDeltaCursors
	}
	if units == 0 || units == defaultPartitions {
		s.Partitions = defaultPartitions
	}
	// Messages that were deleted before the group began are not lost to it.
	s.Seq, s.LastAt = max(info.State.FirstSeq, 1)-1, info.State.LastTime
	if c.cfg.Start != (Start{}) {
		s.Seq = info.State.LastSeq
	}
	if at := c.cfg.Start.At; !at.IsZero() {
		m, err := c.lookup.headerSince(ctx, at)
		if m != nil {
			s.Seq = m.Sequence - 1
		}
		return s, err
	}
	return s, nil
}

// anyCursor returns one of the group's cursors, if it has any.
func (c *Consumer) anyCursor(ctx context.Context) (cur cursor, ok bool, err error) {
	if c.output.enabled() {
		m, err := c.output.lastOutputCursor(ctx)
		if cur, ok = parseCursor(m.Data); ok || err != nil {
			return cur, ok, err
		}
	}
	keys, err := c.bucket.Keys(ctx, lease.KeyValue(c.cfg.Group, "*"))
	for _, key := range keys {
		if strings.HasPrefix(key, lease.KeyValue(c.cfg.Group, "cursor-")) {
			e, err := c.bucket.Get(ctx, key)
			if cur, ok = parseCursor(e.Value); ok || err != nil {
				return cur, ok, err
			}
		}
	}
	return cur, false, err
}
