package status

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
)

// Reports cover only the partitions that have an owner. This file fills in the rest from the cursors that package consume
// stores in the bucket, and from the state of the stream.

const (
	// streamInfoTimeout limits the request for the state of a stream. A server does not reply if the permission is missing.
	streamInfoTimeout = time.Second
	// streamInfoRetryDelay is how long a watch waits before it repeats such a request after a failure. Each one that is
	// denied puts a line into the server's log.
	streamInfoRetryDelay = time.Minute
	// legacyPartitions is the number of partitions of a group whose records do not state one.
	legacyPartitions = 1024
)

// A startRecord has the fields of a consumer group's start record that this package needs.
type startRecord struct {
	Stream     string `json:"stream"`
	Partitions int    `json:"partitions"`
	Seq        uint64 `json:"seq"` // a partition without a cursor starts after it
	Filter     *struct {
		Subjects   []string `json:"subjects"`
		Partitions int      `json:"partitions"` // with a filter, the other field of this name is 0
	} `json:"filter"`
}

// A cursorRecord has the fields of a partition's cursor that this package needs.
type cursorRecord struct {
	Stream string `json:"stream"` // may be followed by a space and a remark
	Seq    uint64 `json:"seq"`
	Upto   uint64 `json:"upto"`
	Skips  uint64 `json:"skips"`
	Open   []struct {
		Seqs    []uint64  `json:"seqs"`
		Waiting uint64    `json:"waiting"`
		Stored  time.Time `json:"stored"`
	} `json:"open"`
}

// storedProgress summarizes the cursors of a consumer group.
type storedProgress struct {
	epoch     uint64 // of the group when the cursors were read
	start     startRecord
	positions []uint64  // by partition, the sequence up to which it has read; nil if this is not a consumer group
	pending   uint64    // messages up to those positions that are not handled
	oldest    time.Time // of those messages
	skips     uint64
	saved     time.Time // when the newest cursor was stored
	retryAt   time.Time // no request for the state of the stream is sent before this time
}

// addStoredProgress completes the consumer groups whose partitions are not all covered by reports. It adds those that have
// neither members nor reports.
func (r *reader) addStoredProgress(ctx context.Context, f *Fabric) error {
	cached := r.idleGroups
	r.idleGroups = map[string]*storedProgress{}
	for _, g := range f.Groups {
		at := slices.IndexFunc(f.Streams, func(s Stream) bool { return s.Group == g.Name })
		idle := g.Partitions && g.Strict && len(g.Members) == 0
		moving := at >= 0 && (f.Streams[at].Members == 0 || f.Streams[at].partitions != 0 && f.Streams[at].partitions != g.Total)
		if !idle && !moving {
			continue
		}
		p := cached[g.Name]
		if !idle || p == nil || p.epoch != g.Epoch {
			var err error
			if p, err = r.readStoredProgress(ctx, g); err != nil {
				return fmt.Errorf("group %s: %w", g.Name, err)
			}
		}
		if idle { // the cursors cannot change before a member joins
			r.idleGroups[g.Name] = p
		}
		if p.positions == nil {
			continue
		}
		if at < 0 {
			at = len(f.Streams)
			f.Streams = append(f.Streams, Stream{Name: p.start.Stream, Group: g.Name, Stuck: []Stuck{}})
		}
		s := &f.Streams[at]
		s.Skipped = p.skips
		if idle {
			info, err := r.streamInfo(ctx, p)
			s.setBacklog(p, info, err)
		}
	}
	slices.SortFunc(f.Streams, func(a, b Stream) int { return strings.Compare(a.Group, b.Group) })
	return nil
}

// readStoredProgress reads the cursors of g. Any balance group can have values, so it first checks that g is a consumer group.
func (r *reader) readStoredProgress(ctx context.Context, g Group) (*storedProgress, error) {
	p := &storedProgress{epoch: g.Epoch}
	entries, err := r.bucket.GetAll(ctx, []string{lease.KeyValue(g.Name, "start"), lease.KeyValue(g.Name, "cursor-0")})
	if err != nil {
		return nil, err
	}
	for _, e := range entries { // release 0.2.0 stores no start record, and 0.3.0 one without the stream
		var record startRecord
		if json.Unmarshal(e.Value, &record) != nil {
			continue
		}
		if e.Key == lease.KeyValue(g.Name, "start") {
			p.start.Partitions, p.start.Seq, p.start.Filter = record.Partitions, record.Seq, record.Filter
			if record.Filter != nil {
				p.start.Partitions = record.Filter.Partitions
			}
		}
		name, _, _ := strings.Cut(record.Stream, " ")
		p.start.Stream = cmp.Or(p.start.Stream, name)
	}
	if p.start.Stream == "" || p.start.Partitions < 0 || p.start.Partitions > legacyPartitions {
		return p, nil
	}
	if entries, err = r.bucket.List(ctx, lease.KeyValue(g.Name, "*")); err != nil {
		return nil, err
	}
	p.positions = slices.Repeat([]uint64{p.start.Seq}, cmp.Or(p.start.Partitions, legacyPartitions))
	for _, e := range entries {
		p.addCursor(strings.TrimPrefix(e.Key, lease.KeyValue(g.Name, "cursor-")), e)
	}
	return p, nil
}

// addCursor adds a record to the summary if it is the cursor of the partition with the given number.
func (p *storedProgress) addCursor(number string, e kv.Entry) {
	var cur cursorRecord
	part, err := strconv.Atoi(number)
	if err != nil || part < 0 || part >= len(p.positions) || json.Unmarshal(e.Value, &cur) != nil {
		return
	}
	p.positions[part] = max(cur.Seq, cur.Upto)
	p.skips += cur.Skips
	p.saved = newest(p.saved, e.Stored)
	for _, key := range cur.Open {
		p.pending += max(key.Waiting, uint64(len(key.Seqs)))
		if !key.Stored.IsZero() {
			p.oldest = earliest(p.oldest, key.Stored)
		}
	}
}

// errStreamUnavailable means that the state of a stream was not requested.
var errStreamUnavailable = errors.New("the state of the stream is unavailable")

// streamInfo reads the state of a group's stream from the JetStream that has the bucket.
func (r *reader) streamInfo(ctx context.Context, p *storedProgress) (*jetstream.StreamInfo, error) {
	if time.Now().Before(p.retryAt) || strings.ContainsAny(p.start.Stream, ".*>\t\r\n") {
		return nil, errStreamUnavailable
	}
	ctx, cancel := context.WithTimeout(ctx, streamInfoTimeout)
	defer cancel()
	m, err := r.control.NC.RequestWithContext(ctx, kv.API(r.cfg.Domain)+"STREAM.INFO."+p.start.Stream, nil)
	if err != nil {
		p.retryAt = time.Now().Add(streamInfoRetryDelay)
		return nil, err
	}
	var reply struct {
		jetstream.StreamInfo
		Error *jetstream.APIError `json:"error"`
	}
	if err := json.Unmarshal(m.Data, &reply); err != nil {
		return nil, err
	}
	if reply.Error != nil {
		return nil, reply.Error
	}
	return &reply.StreamInfo, nil
}

// setBacklog computes the backlog of a group without members. info is the state of its stream, unless err is set.
//
// The result is exact if the members left in good order, because all cursors then have the same position. Otherwise it
// assumes that the partitions have equal shares of the messages.
func (s *Stream) setBacklog(p *storedProgress, info *jetstream.StreamInfo, err error) {
	s.Behind, s.Oldest = p.pending, p.oldest
	if err != nil {
		s.BehindUnknown, s.deleted = true, errors.Is(err, jetstream.ErrStreamNotFound)
		return
	}
	state := info.State
	var unread uint64
	for _, pos := range p.positions {
		unread += state.LastSeq - min(state.LastSeq, pos)
	}
	s.Behind = min(p.pending+unread/uint64(len(p.positions)), state.Msgs)
	if state.Msgs > 0 && state.FirstTime.After(p.saved) && info.Created.After(p.saved) { // the stream was recreated
		s.Behind = state.Msgs
	}
	if s.Behind > 0 && s.Behind == state.Msgs {
		s.Oldest = state.FirstTime
	}
	s.BehindAtMost = s.Behind > 0 && p.start.Filter != nil && len(p.start.Filter.Subjects) > 0
	if info.Config.Mirror == nil { // a mirror may leave out sequences of its origin
		s.setIdleLosses(p, info)
	}
}

// setIdleLosses counts the messages that the stream has deleted since the last member left.
func (s *Stream) setIdleLosses(p *storedProgress, info *jetstream.StreamInfo) {
	deletedAfter := func(pos uint64) uint64 { // the sequences before Config.FirstSeq never existed
		return info.State.FirstSeq - min(info.State.FirstSeq, max(pos+1, info.Config.FirstSeq))
	}
	if p.start.Filter == nil || len(p.start.Filter.Subjects) == 0 { // otherwise the messages may have had other subjects
		s.Lost = deletedAfter(slices.Max(p.positions))
	}
	if p.start.Filter != nil { // its partitions are read independently, so one may be far behind the others
		s.PossiblyLost = deletedAfter(slices.Min(p.positions)) - s.Lost
	}
	s.losingWhileIdle = s.Lost+s.PossiblyLost > 0
}
