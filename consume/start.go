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

// validPartitions reports whether a group with this filter can have n partitions.
func validPartitions(n int, filter *streamFilter) bool {
	if filter != nil {
		return n == filter.Partitions && 1 <= n && n <= MaxPartitions
	}
	return n == legacyPartitions || n == defaultPartitions
}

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
	// Filter is set if the members read only a part of the stream.
	Filter *streamFilter `json:"filter,omitempty"`

	noProgress bool // this member has found no cursor of the group
}

// startRecordFields is a startRecord without its JSON methods.
type startRecordFields startRecord

// MarshalJSON stores 0 partitions for a group with a filter. Release 0.3.0 would ignore the filter, but it refuses that number.
func (s startRecord) MarshalJSON() ([]byte, error) {
	if s.Filter != nil {
		s.Partitions = 0
	}
	return json.Marshal(startRecordFields(s))
}

func (s *startRecord) UnmarshalJSON(data []byte) error {
	err := json.Unmarshal(data, (*startRecordFields)(s))
	if s.Filter != nil {
		s.Partitions = s.Filter.Partitions
	}
	return err
}

// cursorStream returns what cursors have in place of the stream's name. With a filter, its fingerprint follows the name. So
// a member with another filter, or of a release without filters, refuses the cursors even if the start record is lost.
func cursorStream(stream string, filter *streamFilter) string {
	if filter == nil {
		return stream
	}
	return stream + " (filter " + filter.fingerprint() + ")"
}

// loadOrCreateStart returns the group's start record, and writes it if there is none.
func (c *Consumer) loadOrCreateStart(ctx context.Context, info *jetstream.StreamInfo, filter *streamFilter) (s startRecord, err error) {
	key := lease.KeyValue(c.cfg.Group, "start")
	err = updateRecord(ctx, c.bucket, key, 0, func(old []byte) ([]byte, error) {
		s = startRecord{}
		if old != nil { // another member may have written it first
			if json.Unmarshal(old, &s) != nil || !validPartitions(s.Partitions, s.Filter) {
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
func (c *Consumer) checkStart(ctx context.Context, s startRecord, filter *streamFilter) error {
	if s.Stream == "" {
		cur, ok, err := c.anyCursor(ctx)
		if !ok || err != nil {
			return err
		}
		s.Stream, s.KeyToken = cur.Stream, cur.KeyToken
	}
	if cursorStream(s.Stream, s.Filter) == cursorStream(c.cfg.Stream, filter) && s.KeyToken == c.cfg.KeyToken {
		return nil
	}
	if s.Stream == c.cfg.Stream && s.Filter.partitioned() && filter.partitioned() && s.Filter.Partitions != filter.Partitions && c.cfg.Partitions == 0 {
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
func (c *Consumer) newStartRecord(ctx context.Context, info *jetstream.StreamInfo, filter *streamFilter) (startRecord, error) {
	s := startRecord{Partitions: legacyPartitions, Created: info.Created, Stream: c.cfg.Stream, KeyToken: c.cfg.KeyToken}
	if filter != nil { // such a group cannot be from an earlier release
		s.Filter, s.Partitions, s.Level = filter, filter.Partitions, levelPendingKeys
	}
	cur, ok, err := c.anyCursor(ctx)
	if err != nil {
		return s, err
	}
	if ok {
		if filter == nil && cur.Partitions == defaultPartitions {
			s.Partitions = defaultPartitions
		}
		return s, c.checkStart(ctx, startRecord{Stream: cur.Stream, KeyToken: cur.KeyToken}, filter)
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
	if filter == nil && (units == 0 || units == defaultPartitions) {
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
