package mail

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/replicas"
)

// Release 0.21.0 and earlier ones gave the streams these age limits. A program could choose that of
// the mail stream, but not that of the dead letters.
const (
	formerMailAge = 7 * 24 * time.Hour
	formerDeadAge = 30 * 24 * time.Hour
)

// chosenAgeKey marks, in its metadata, a stream that has no age limit by default. Whatever limit
// such a stream has was chosen, even if it equals the former default.
const (
	chosenAgeKey   = "natsfabric_max_age"
	chosenAgeValue = "chosen"
)

// hasFormerAge reports whether a stream has its former default age limit, and no mark.
func hasFormerAge(cfg jetstream.StreamConfig, former time.Duration) bool {
	return cfg.MaxAge == former && cfg.Metadata[chosenAgeKey] == ""
}

// ErrSizeLimitLowered means that RemoveFormerDeadAge cannot update the stream now.
var ErrSizeLimitLowered = errors.New("it refuses messages, because the disk is nearly full or a repair " +
	"is renewing it; free disk space or finish that repair, and try again")

// RemoveFormerDeadAge removes the age limit that an earlier release has given to the stream of dead
// letters. It returns the difference that it found. If dry is true, it changes nothing.
//
// Earlier releases neither check that limit nor set it again, so they can run meanwhile.
func (s *Store) RemoveFormerDeadAge(ctx context.Context, dry bool) (found []*ConfigError, err error) {
	name := s.deadName()
	var postponed bool
	err = s.retry(ctx, func(ctx context.Context) error {
		_, group, raw, err := s.readReplicas(ctx, name)
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		cfg, err := decodeSettings(raw)
		if err != nil || !hasFormerAge(cfg, formerDeadAge) {
			return err
		}

		found = []*ConfigError{{Stream: name, Field: "max_age", Want: time.Duration(0), Got: cfg.MaxAge}}
		if dry {
			return nil
		}

		// An update replaces all settings, and has no compare-and-set. So it must not write back
		// those of an outdated replica, or a size limit that somebody is about to raise again.
		if err := replicas.CheckLeader(group); err != nil {
			return err
		}
		postponed = OnHold(cfg) || cfg.MaxBytes == closedBytes
		if postponed {
			return nil
		}
		return s.removeAge(ctx, cfg, raw)
	})
	if err == nil && postponed {
		err = ErrSizeLimitLowered
	}
	if err != nil {
		return nil, fmt.Errorf("remove the age limit of stream %s: %w", name, err)
	}
	return found, nil
}

func decodeSettings(raw map[string]json.RawMessage) (cfg jetstream.StreamConfig, err error) {
	encoded, err := json.Marshal(raw)
	if err == nil {
		err = json.Unmarshal(encoded, &cfg)
	}
	return cfg, err
}

// removeAge removes a stream's age limit and marks the stream, in one update. cfg and raw are its
// present settings.
func (s *Store) removeAge(ctx context.Context, cfg jetstream.StreamConfig, raw map[string]json.RawMessage) error {
	metadata := map[string]string{chosenAgeKey: chosenAgeValue}
	maps.Copy(metadata, cfg.Metadata)
	encoded, err := json.Marshal(metadata)
	if err != nil {
		return err
	}
	raw["metadata"] = encoded
	raw["max_age"] = json.RawMessage("0")
	return s.update(ctx, cfg.Name, raw)
}

// upgradeDeadAge removes the former age limit of the dead letters if mayUpdate is true, and warns
// if that limit stays. It returns no error, because the mailbox works either way. Open must have
// succeeded.
func (s *Store) upgradeDeadAge(ctx context.Context, mayUpdate bool) {
	if !s.hadFormerDeadAge.Load() {
		return
	}
	warning := "dead letters expire after 30 days, which is the default of an earlier release; " +
		"an admin can remove that limit with: " + s.adviceTarget().Command("fabric repair")
	if !mayUpdate {
		s.cfg.Logger.Warn(warning)
		return
	}

	// A missing permission causes a timeout, for which Join must not wait long.
	ctx, cancel := context.WithTimeout(ctx, requestTimeout/2)
	defer cancel()
	removed, err := s.RemoveFormerDeadAge(ctx, false)
	if err != nil {
		s.cfg.Logger.Warn(warning, "err", err)
	} else if len(removed) > 0 {
		s.cfg.Logger.Info("dead letters no longer expire after 30 days", "stream", s.deadName())
	}
}

// warnOfFormerMailAge warns if the mail stream has the former age limit, although this process has
// asked for none. Only an operator can remove that limit, for two reasons. Another program may have
// chosen it. And earlier releases store copies of broadcasts without a TTL, so those for members
// without a mailbox would then stay until they fill the stream.
//
// A TTL of "never" on each message is no way around the limit, because a server that restarts
// ignores it.
func (s *Store) warnOfFormerMailAge() {
	stream, err := s.mailStream()
	if err != nil || s.cfg.Requested.Age != 0 || !hasFormerAge(stream.CachedInfo().Config, formerMailAge) {
		return
	}
	s.cfg.Logger.Warn("durable messages that wait for 7 days are deleted without a report, which is the default " +
		"of an earlier release; to keep that limit, set Mailbox.Age; otherwise wait until no process of 0.21.0 " +
		"or earlier has sent a durable broadcast for 7 days, and run: " +
		s.adviceTarget().NATS("stream edit %s --max-age 0s", s.mailName()))
}

func (s *Store) adviceTarget() advice.Target {
	cluster, env, _ := kv.SpaceOf(kv.StreamOf(s.cfg.Name))
	return advice.For(cluster, env)
}
