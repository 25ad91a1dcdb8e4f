package mail

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"
)

// SetReplicas sets the number of replicas of each existing stream, and returns when all replicas are
// current. It returns the differences that it found. If dry is true, it changes nothing.
func (s *Store) SetReplicas(ctx context.Context, replicas int, dry bool) (found []*ConfigError, err error) {
	for _, name := range []string{s.mailName(), s.deadName()} {
		had := replicas
		err := s.retry(ctx, func(ctx context.Context) error {
			have, current, config, err := s.replicaCounts(ctx, name)
			if errors.Is(err, jetstream.ErrStreamNotFound) {
				return nil
			}
			if err == nil && have != replicas {
				had = have
				if !dry {
					err = s.updateReplicas(ctx, name, replicas, config)
				}
			}
			if err == nil && !dry && current < replicas {
				err = fmt.Errorf("%d of %d replicas are current", current, replicas)
			}
			return err
		})
		if had != replicas {
			found = append(found, &ConfigError{Stream: name, Field: "num_replicas", Want: replicas, Got: had})
		}
		if err != nil {
			return found, fmt.Errorf("stream %s: %w", name, err)
		}
	}
	return found, nil
}

// RaiseMailboxLimit allows [MaxBoxes] mailboxes if the mail stream has no explicit limit. It returns the
// difference that it found. If dry is true, it changes nothing.
func (s *Store) RaiseMailboxLimit(ctx context.Context, dry bool) (found []*ConfigError, err error) {
	name := s.mailName()
	err = s.retry(ctx, func(ctx context.Context) error {
		_, _, config, err := s.replicaCounts(ctx, name)
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			return nil
		}
		limit := 0
		if err == nil {
			err = json.Unmarshal(config["max_consumers"], &limit)
		}
		if err != nil || limit > 0 {
			return err
		}
		if !dry {
			config["max_consumers"] = fmt.Append(nil, MaxBoxes)
			err = s.update(ctx, name, config)
			if refusedWith(err, codeInvalidConfig, codeTooManyConsumers) {
				return nil // an old server has no default limit, or the account sets one
			}
		}
		if err == nil {
			found = []*ConfigError{{Stream: name, Field: "max_consumers", Want: MaxBoxes, Got: limit}}
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("stream %s: %w", name, err)
	}
	return found, nil
}

// Streams returns the state of the two streams. It leaves out a stream that does not exist.
func (s *Store) Streams(ctx context.Context) (found []*jetstream.StreamInfo, err error) {
	for _, name := range []string{s.mailName(), s.deadName()} {
		err := s.retry(ctx, func(ctx context.Context) error {
			st, err := s.js.Stream(ctx, name)
			if err == nil {
				found = append(found, st.CachedInfo())
			}
			if errors.Is(err, jetstream.ErrStreamNotFound) {
				return nil
			}
			return s.explainDenied("STREAM.INFO."+name, err)
		})
		if err != nil {
			return found, fmt.Errorf("stream %s: %w", name, err)
		}
	}
	return found, nil
}

// replicaCounts returns a stream's configured and current numbers of replicas, and its settings. The
// settings are raw JSON, so that an update preserves those that this version does not know.
func (s *Store) replicaCounts(ctx context.Context, name string) (have, current int, config map[string]json.RawMessage, err error) {
	var info struct {
		Config  map[string]json.RawMessage `json:"config"`
		Cluster *jetstream.ClusterInfo     `json:"cluster"`
	}
	if err := s.apiRequest(ctx, "STREAM.INFO."+name, nil, &info); err != nil {
		return 0, 0, nil, err
	}
	current = 1
	if info.Cluster != nil {
		for _, r := range info.Cluster.Replicas {
			if r.Current && !r.Offline {
				current++
			}
		}
	}
	return have, current, info.Config, json.Unmarshal(info.Config["num_replicas"], &have)
}

func (s *Store) updateReplicas(ctx context.Context, name string, replicas int, config map[string]json.RawMessage) error {
	config["num_replicas"] = fmt.Append(nil, replicas)
	return s.update(ctx, name, config)
}

func (s *Store) update(ctx context.Context, name string, config map[string]json.RawMessage) error {
	req, err := json.Marshal(config)
	if err != nil {
		return err
	}
	return s.apiRequest(ctx, "STREAM.UPDATE."+name, req, new(struct{}))
}

// apiRequest sends a request to the JetStream API, and decodes the reply into resp.
func (s *Store) apiRequest(ctx context.Context, verb string, req []byte, resp any) error {
	m, err := s.nc.RequestWithContext(ctx, s.apiPrefix+verb, req)
	if err != nil {
		return s.explainDenied(verb, err)
	}
	var refused struct {
		Error *jetstream.APIError `json:"error"`
	}
	if err := json.Unmarshal(m.Data, &refused); err != nil {
		return err
	}
	if refused.Error != nil {
		return refused.Error
	}
	return json.Unmarshal(m.Data, resp)
}
