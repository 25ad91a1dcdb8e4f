package backup

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
)

const (
	// formatVersion rises only with a change that an earlier reader must not ignore.
	formatVersion = 1
	manifestEntry = "manifest.json"

	// A manifest is decoded in memory, where each value takes far more space than in the file. So
	// their number has a limit too, which allows for more than 100,000 mailboxes.
	maxManifestBytes  = 256 << 20
	maxManifestValues = 4_000_000
	maxStreams        = 10_000

	// MaxReplicas is the most replicas that JetStream allows.
	MaxReplicas = 5
)

// A Manifest describes a backup.
type Manifest struct {
	Format int       `json:"natsfabric_backup"`
	Bucket string    `json:"bucket"`
	Level  int       `json:"level"`
	Time   time.Time `json:"time"`   // when the backup began, by the server's clock
	Writer string    `json:"writer"` // the release that made it
	// Streams begins with the bucket's stream, and has each origin before the streams that copy it.
	Streams []*Stream `json:"streams"`
}

// A Stream describes the copy of one stream.
type Stream struct {
	Name    string            `json:"name"`
	Created time.Time         `json:"created"`
	Config  streamcopy.Config `json:"config"`
	// Consumers have their positions from before any message was copied, so they skip nothing.
	Consumers []streamcopy.Consumer `json:"consumers"`
	Messages  uint64                `json:"messages"`   // including those that a later one replaces
	FirstSeq  uint64                `json:"first_seq"`  // of the first message, or 0
	FirstTime time.Time             `json:"first_time"` // of the same
	LastSeq   uint64                `json:"last_seq"`   // up to which the stream is copied
	LastTime  time.Time             `json:"last_time"`  // of the last message
	Parts     []string              `json:"parts"`      // the entries with the messages, in order
	// LiveSeq is the first sequence that the stream still had when its copy ended.
	LiveSeq uint64 `json:"live_seq"`
	// Removed is an encoded seqSet. The stream no longer had these messages when its copy ended,
	// and the copy may lack the markers of their deletion.
	Removed []byte `json:"removed,omitempty"`
	// RollupSeq is the first sequence whose rollup a restore applies. If it is 0, none is applied.
	RollupSeq uint64 `json:"rollup_seq,omitempty"`

	// These are used only while a backup is written.
	begun    bool // a pass has read the stream's state
	removals *removalTracker
	rollups  *rollupTracker // nil once RollupSeq is known
}

func (s *Stream) allowsTTLs() bool    { return s.Config["allow_msg_ttl"] == true }
func (s *Stream) allowsRollups() bool { return s.Config["allow_rollup_hdrs"] == true }

// Stream returns the named stream, or nil.
func (m *Manifest) Stream(name string) *Stream {
	for _, s := range m.Streams {
		if s.Name == name {
			return s
		}
	}
	return nil
}

// continues reports whether m has every stream of old, and none was recreated or rolled back.
func (m *Manifest) continues(old *Manifest) bool {
	for _, before := range old.Streams {
		now := m.Stream(before.Name)
		if now == nil {
			return false
		}
		state := streamcopy.State{Messages: now.Messages, FirstSeq: now.FirstSeq, FirstTime: now.FirstTime, LastSeq: now.LastSeq}
		if !before.survivesAs(streamcopy.StreamInfo{Created: now.Created, State: state}) {
			return false
		}
	}
	return true
}

// survivesAs reports whether now is the saved stream, and was neither recreated nor rolled back.
func (s *Stream) survivesAs(now streamcopy.StreamInfo) bool {
	if !now.Created.Equal(s.Created) || now.State.LastSeq < s.LastSeq {
		return false
	}
	allNewer := s.Messages > 0 && now.State.Messages > 0 && now.State.FirstTime.After(s.LastTime)
	if !allNewer {
		return true
	}

	// If a stream's only replica loses its disk, the cluster recreates it with the old creation
	// time, and uses its sequences again. A bucket may have skipped those since, but would have
	// kept old records, such as the one that opens it.
	_, _, isBucket := names.SpaceOfBucketStream(s.Name)
	return !isBucket && now.State.FirstSeq > s.LastSeq
}

func (m *Manifest) validate() error {
	if m.Format < 1 {
		return errors.New("it is not a backup of a fabric")
	}
	if len(m.Streams) == 0 || len(m.Streams) > maxStreams {
		return fmt.Errorf("it has %d streams, and must have 1 to %d", len(m.Streams), maxStreams)
	}

	seen := map[string]bool{}
	for i, s := range m.Streams {
		if s == nil || !isValidName(s.Name) || seen[s.Name] {
			return fmt.Errorf("stream number %d has an invalid or repeated name", i+1)
		}
		seen[s.Name] = true
		if err := s.validate(); err != nil {
			return fmt.Errorf("stream %s: %w", s.Name, err)
		}
	}

	bucket := m.Streams[0]
	if _, _, ok := names.SpaceOfBucketStream(bucket.Name); !ok || bucket.Name != names.BucketStream(m.Bucket) {
		return errors.New("its first stream is not the fabric's bucket")
	}
	if bucket.LastSeq > 2*kv.MaxRaisedRevision {
		return errors.New("its fencing tokens are out of range")
	}
	return nil
}

func (s *Stream) validate() error {
	replicas := s.Config.Int("num_replicas")
	if s.Config.Text("name") != s.Name || replicas < 1 || replicas > MaxReplicas {
		return errors.New("its configuration is invalid")
	}
	if s.LastSeq > math.MaxInt64 || (s.FirstSeq == 0) != (s.Messages == 0) {
		return errors.New("its sequences are invalid")
	}
	for _, c := range s.Consumers {
		if !isValidName(c.Name) || c.Config == nil {
			return errors.New("it has an invalid consumer")
		}
	}
	return nil
}

// isValidName reports whether JetStream allows name for a stream or a consumer. Names become tokens
// of API subjects.
func isValidName(name string) bool {
	const maxBytes = 255
	return name != "" && len(name) <= maxBytes && !strings.ContainsAny(name, " \t\r\n\f.*>/\\")
}

// A manifestMeter fails once the JSON that is written to it exceeds the limits of a manifest.
type manifestMeter struct{ bytes, values int }

func (m *manifestMeter) Write(p []byte) (int, error) {
	m.bytes += len(p)
	for _, beforeValue := range []string{",", "[", "{"} {
		m.values += bytes.Count(p, []byte(beforeValue))
	}
	if m.bytes > maxManifestBytes || m.values > maxManifestValues {
		return 0, fmt.Errorf("the manifest has more than %d MiB or %d values", maxManifestBytes>>20, maxManifestValues)
	}
	return len(p), nil
}
