package consume

import (
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/pause"
)

// lossLogInterval limits how often a member logs that messages are lost. A stream at its limits loses some all the time.
const lossLogInterval = 10 * time.Second

// unusedSequences returns the highest of the sequences at the beginning of a stream that never had a message.
func unusedSequences(cfg jetstream.StreamConfig) uint64 {
	first := max(cfg.FirstSeq, 1)
	if cfg.Mirror != nil {
		first = max(first, cfg.Mirror.OptStartSeq)
	}
	return first - 1
}

// skipsSequences reports whether a stream has gaps that never were messages. A mirror keeps the sequences of its origin,
// so a mirror with a filter leaves out those of the other subjects.
func skipsSequences(cfg jetstream.StreamConfig) bool {
	m := cfg.Mirror
	if m == nil {
		return false
	}
	for _, t := range m.SubjectTransforms {
		if t.Source == "" || t.Source == ">" {
			return false
		}
	}
	return len(m.SubjectTransforms) > 0 || m.FilterSubject != "" && m.FilterSubject != ">"
}

// logLosses logs how many messages were found missing since the last line, until the consumer ends.
func (c *Consumer) logLosses() {
	const hint = "if that is not intended, raise the stream's limits or add members"
	var logged Stats
	var loggedAt time.Time
	log := func() {
		now := c.Stats()
		if now.Lost > logged.Lost {
			c.cfg.Logger.Warn("messages were deleted from the stream before the group had handled them; "+hint,
				"stream", c.cfg.Stream, "group", c.cfg.Group, "lost", now.Lost-logged.Lost)
			loggedAt = time.Now()
		}
		if now.PossiblyLost > logged.PossiblyLost {
			c.cfg.Logger.Warn("the stream has deleted messages that the group had not reached, so some may be lost; "+hint,
				"stream", c.cfg.Stream, "group", c.cfg.Group, "possibly_lost", now.PossiblyLost-logged.PossiblyLost)
			loggedAt = time.Now()
		}
		logged = now
	}
	pause.Every(c.ctx, time.Second, func() {
		if time.Since(loggedAt) >= lossLogInterval {
			log()
		}
	})
	log()
}
