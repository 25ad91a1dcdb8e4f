package consume

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/consumerecord"
)

// maxFilters limits the subject filters of all partitions together. One consumer may need nearly all of them, and the server
// compares each of its filters with every other one. With twice as many, creating the consumer times out.
const maxFilters = 4096

// A server before safePurgeVersion moves a consumer with several filters to the end of the stream when the subject of one
// filter is purged.
var safePurgeVersion = [3]int{2, 14, 10}

// renumberedAdvice says what to do after the number of partitions has changed. Neither changing the number back nor starting
// another partitioned group is safe, because the stream keeps the messages of both numberings.
const renumberedAdvice = "a key may now have messages in two partitions, so a partitioned group could handle them out of order; " +
	"handle them in a new group without a partition token, as \"Change the partitioning\" in docs/streams.md describes"

// streamSettings is what a member remembers from its last check of the stream's settings.
type streamSettings struct {
	mu         sync.Mutex // guards the fields below; no other lock is taken while it is held
	transforms []jetstream.SubjectTransformConfig
	risk       string // the reason of findRisk's error, or ""
}

// update stores the results of a check, and reports which of them have changed.
func (s *streamSettings) update(transforms []jetstream.SubjectTransformConfig, risk string) (newTransforms, newRisk bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	newTransforms, newRisk = !slices.Equal(transforms, s.transforms), risk != s.risk
	s.transforms, s.risk = transforms, risk
	return newTransforms, newRisk
}

func (s *streamSettings) currentRisk() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.risk
}

// checkStreamSettings returns the filter with which a group reads a stream, or an error if it cannot read that stream.
func checkStreamSettings(cfg Config, stream jetstream.StreamConfig) (*consumerecord.Filter, error) {
	if stream.Retention != jetstream.LimitsPolicy {
		return nil, &ConfigError{"Stream", "its retention policy removes messages when they are acknowledged, and a group acknowledges none: use a stream with the retention policy limits"}
	}
	return newStreamFilter(cfg, stream)
}

// findRisk returns an error for settings with which a group can run, but is known to go wrong. Earlier releases accepted them,
// and a group cannot change its settings. So only a new group is refused, and an existing one gets a warning.
func findRisk(cfg Config, filter *consumerecord.Filter, stream jetstream.StreamConfig) *ConfigError {
	if err := checkKeyIsNoPartition(cfg, stream); err != nil {
		return err
	}
	if filter == nil {
		return nil
	}
	if n := filter.Partitions * len(subjectsOf(filter, []int{0})); filter.Partitioned() && n > maxFilters {
		return &ConfigError{"Subjects", fmt.Sprintf("%d partitions and %d subjects need %d subject filters, and with more than %d the server "+
			"may be too slow to deliver anything: use fewer partitions, or wildcards in the subjects", filter.Partitions, len(filter.Subjects), n, maxFilters)}
	}
	// The stream's leader adds its version to the reply. It need not be the server that this process is connected to.
	var v [3]int
	n, _ := fmt.Sscanf(stream.Metadata["_nats.ver"], "%d.%d.%d", &v[0], &v[1], &v[2])
	if len(filter.Subjects) > 1 && n == len(v) && slices.Compare(v[:], safePurgeVersion[:]) < 0 {
		return &ConfigError{"Subjects", fmt.Sprintf("if one of several subjects is purged, nats-server %d.%d.%d can pass over the backlog of the "+
			"others: upgrade it to 2.14.10 or later, or use one subject", v[0], v[1], v[2])}
	}
	return nil
}

// checkStreamAtJoin returns the group's filter, or the error with which Join refuses the stream.
func (c *Consumer) checkStreamAtJoin(ctx context.Context, stream jetstream.StreamConfig) (*consumerecord.Filter, error) {
	filter, err := checkStreamSettings(c.cfg, stream)
	if err != nil {
		return nil, err
	}
	risk := findRisk(c.cfg, filter, stream)
	if risk != nil {
		exists, err := c.groupExists(ctx)
		if err != nil {
			return nil, err
		}
		if !exists {
			return nil, risk
		}
	}
	c.noteSettings(stream, risk)
	return filter, nil
}

// groupExists reports whether a member has joined the group before.
func (c *Consumer) groupExists(ctx context.Context) (bool, error) {
	e, err := c.bucket.Get(ctx, consumerecord.StartKey(c.cfg.Group))
	if err != nil || e.Value != nil {
		return err == nil, err
	}
	_, ok, err := c.anyCursor(ctx)
	return ok, err
}

// noteSettings remembers the stream's settings, and logs a risk if it is new. It reports whether the transforms have changed.
func (c *Consumer) noteSettings(stream jetstream.StreamConfig, risk *ConfigError) (newTransforms bool) {
	reason := ""
	if risk != nil {
		reason = risk.Reason
	}
	newTransforms, newRisk := c.settings.update(storedTransforms(stream), reason)
	if newRisk && risk != nil {
		c.cfg.Logger.Warn("the group keeps running, but a new group with its settings would be refused: "+reason, "stream", c.cfg.Stream, "group", c.cfg.Group)
	}
	return newTransforms
}

// checkedInfo reads the state of the stream, and repeats the checks that Join has made of its settings. If they fail, it stops
// the consumer, because the group would otherwise pass over messages that it cannot see, or lose their order.
func (c *Consumer) checkedInfo(ctx context.Context) (*jetstream.StreamInfo, error) {
	info, err := c.input.info(ctx)
	if err != nil {
		return nil, err
	}
	if err := c.recheckSettings(info.Config); err != nil {
		c.cancel(err)
		return nil, err
	}
	if c.noteSettings(info.Config, findRisk(c.cfg, c.start.Filter, info.Config)) {
		c.cfg.Logger.Warn("the subject transform of the stream has changed; check that the group's key token and subjects still fit the stored subjects",
			"stream", c.cfg.Stream, "group", c.cfg.Group)
	}
	return info, nil
}

// recheckSettings returns ErrMismatch if this member could no longer join its group on a stream with these settings.
func (c *Consumer) recheckSettings(stream jetstream.StreamConfig) error {
	if c.start.Filter.Partitioned() {
		for _, t := range storedTransforms(stream) {
			if n, _ := checkTransform(c.cfg, t); n > 0 && n != c.start.Partitions {
				return errRenumbered(c.cfg, c.start.Partitions, n)
			}
		}
	}
	if _, err := checkStreamSettings(c.cfg, stream); err != nil {
		return fmt.Errorf("%w: the settings of stream %s have changed, so this member stops; restore them, and start it again: %w", ErrMismatch, c.cfg.Stream, err)
	}
	return nil
}

// errRenumbered returns the error for a group that was created for another number of partitions than its stream has now.
func errRenumbered(cfg Config, was, now int) error {
	return fmt.Errorf("%w: group %s has %d partitions, and the partitioning of stream %s has changed to %d: %s", ErrMismatch, cfg.Group, was, cfg.Stream, now, renumberedAdvice)
}
