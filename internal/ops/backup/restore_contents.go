package backup

// This file has all the ways in which a restored stream differs from its copy in the file.

import (
	"cmp"
	"maps"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// prepareContents returns what to restore of s, and warns of each lasting change.
func (r *restore) prepareContents(s *Stream) snapshot {
	sum := r.file.summaries[s]
	contents := snapshot{
		config: r.adaptConfig(s),
		failed: sum.failed.deliveries,
		state: streamcopy.State{
			Messages:  uint64(sum.stored.messages),
			Bytes:     uint64(sum.stored.bytes), // the server checks its space before it begins
			FirstSeq:  cmp.Or(s.FirstSeq, s.LastSeq+1),
			LastSeq:   s.LastSeq,
			LastTime:  sum.newest,
			Consumers: len(s.Consumers),
		},
	}
	if limit := contents.config.Int("max_bytes"); limit > 0 {
		contents.state.Bytes = min(contents.state.Bytes, uint64(limit))
	}

	for _, c := range s.Consumers {
		c.Config = maps.Clone(c.Config)
		c.Config.SetInt("num_replicas", 0) // as many as the stream, which begins with one
		c.AckFloor.Stream = min(c.AckFloor.Stream, s.LastSeq)
		contents.consumers = append(contents.consumers, c)

		// The file has no start for a replicated consumer whose first delivery was unacknowledged.
		startUnknown := c.HasRelativeStart() && c.AckFloor.Stream == 0 && s.Config.Int("num_replicas") > 1
		if startUnknown && s.Messages > 0 {
			r.Warn("consumer %s of stream %s had acknowledged nothing, so it begins at the stream's first message despite its deliver_policy; "+
				"check it before you start its program", c.Name, s.Name)
		}
	}
	if sum.failed.dropped > 0 {
		r.Warn("the server drops %d of the saved messages of stream %s, for which no consumer waits; "+
			"they may have used up max_deliver, so keep the file", sum.failed.dropped, s.Name)
	}

	hasSources := s.Config.HasSources()
	if hasSources {
		r.Warn("%s", streamcopy.SourcesWarning(s.Name))
	}
	// A source is copied after the streams that read it, so it is never behind them.
	isRestored := func(source string, _ uint64) bool { return r.isRestored(source) }
	contents.messages = func(visit func(streamcopy.Message) error) error {
		return r.file.readMessages(s, func(m streamcopy.Message) error {
			if sum.omits(m) {
				return nil
			}
			m.Header = withoutIgnoredTTL(s.Config, m)
			if hasSources {
				m.Header = streamcopy.WithoutSourceIdentity(m.Header, isRestored)
			}
			return visit(m)
		})
	}
	return contents
}

// adaptConfig returns the settings with which s is created, and warns of each lasting change.
func (r *restore) adaptConfig(s *Stream) streamcopy.Config {
	config := maps.Clone(s.Config)
	sum := r.file.summaries[s]

	if placement, _ := config["placement"].(map[string]any); len(placement) > 0 {
		delete(config, "placement")
		r.Warn("stream %s is restored without its placement, whose servers may be lost; set it again if you need it", s.Name)
	}
	for _, setting := range r.deferredLimits(s) {
		delete(config, setting)
	}

	// The copy includes messages that were handled or deleted during the backup. At a limit, the
	// server would drop the oldest instead, which the stream may still have had.
	exceeds := func(setting string, needed int64) bool {
		return config.Int(setting) > 0 && needed > config.Int(setting)
	}
	raise := func(setting string, needed int64) {
		if exceeds(setting, needed) {
			r.Warn("%s of stream %s is raised from %d to %d, so that the saved messages fit; you can lower it again later", setting, s.Name, config.Int(setting), needed)
			config.SetInt(setting, needed)
		}
	}
	raise("max_msgs_per_subject", sum.mostPerSubject)

	needed := sum.live // a full stream has itself dropped the earlier messages
	if config.IsQueue() {
		needed = sum.stored // the file may lack the results of a handled message
	}
	switch {
	case config.Text("discard") == "old":
		raise("max_msgs", needed.messages)
		raise("max_bytes", needed.bytes)
	case config.IsQueue(): // it refuses new messages only until the old ones are handled
	case exceeds("max_msgs", sum.stored.messages), exceeds("max_bytes", sum.stored.bytes):
		r.Warn("the saved messages of stream %s exceed its max_msgs or max_bytes; if it refuses writes, raise that limit", s.Name)
	}
	return config
}

// deferredLimits returns the settings that s gets only after its messages and consumers, which may
// be from before these limits were lowered.
func (r *restore) deferredLimits(s *Stream) (settings []string) {
	if limit := s.Config.Int("max_msg_size"); limit > 0 && r.file.summaries[s].largest > limit {
		settings = append(settings, "max_msg_size")
	}
	if limit := s.Config.Int("max_consumers"); limit > 0 && int64(len(s.Consumers)) > limit {
		settings = append(settings, "max_consumers")
	}
	if limits, _ := s.Config["consumer_limits"].(map[string]any); len(limits) > 0 {
		settings = append(settings, "consumer_limits")
	}
	return settings
}

// firstRevision returns a revision above every token that the saved fabric has issued, also after
// the backup. Tokens rise more slowly than the time in microseconds, but they may have been raised
// ahead of it.
func firstRevision(bucket *Stream, now time.Time) uint64 {
	elapsed := max(1, now.Sub(bucket.LastTime).Microseconds())
	return kv.SufficientToken(bucket.LastSeq+uint64(elapsed), now)
}

// renumber gives the bucket's records the revisions after lockRev, which gets the lock. Like a
// move, it leaves out the sessions, whose copies would look like renewals.
func (r *restore) renumber(saved snapshot, lockRev uint64) snapshot {
	prefix := kv.StoredPrefix(r.file.Bucket)
	lock := streamcopy.Message{
		Subject: prefix + bucketkey.Open,
		Seq:     lockRev,
		Header:  []byte(kv.RestoreLockHeader),
		Data:    []byte(kv.RestoreLockValue),
		Time:    time.Unix(1, 0), // the server expects times to rise with the sequence
	}

	bucket := saved
	bucket.config = maps.Clone(saved.config)
	bucket.config.SetInt("first_seq", int64(lockRev))
	bucket.state.FirstSeq = lockRev
	bucket.state.LastSeq = lockRev + saved.state.Messages // the server skips the unused ones
	bucket.messages = func(visit func(streamcopy.Message) error) error {
		if err := visit(lock); err != nil {
			return err
		}
		rev := lockRev
		return saved.messages(func(m streamcopy.Message) error {
			if key := strings.TrimPrefix(m.Subject, prefix); key == bucketkey.Open || bucketkey.IsSession(key) {
				return nil
			}
			rev++
			m.Seq = rev
			return visit(m)
		})
	}
	return bucket
}
