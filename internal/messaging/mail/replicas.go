package mail

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/progress"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
	"github.com/natsfabric/natsfabric/internal/nats/replicas"
)

// SetReplicas sets the number of replicas of each existing stream, and returns when all replicas are
// current. It returns the differences that it found. If dry is true, it changes nothing.
func (s *Store) SetReplicas(ctx context.Context, replicas int, dry bool) (found []*ConfigError, err error) {
	for _, name := range []string{s.mailName(), s.deadName()} {
		had := replicas
		var catchUp progress.CatchUp
		err := s.retry(ctx, func(ctx context.Context) error {
			have, group, config, err := s.readReplicas(ctx, name)
			if errors.Is(err, jetstream.ErrStreamNotFound) {
				return nil
			}
			if err == nil && have != replicas {
				had = have
				if !dry {
					err = s.updateReplicas(ctx, name, replicas, config)
				}
			}
			catchUp.Observe(ctx, group)
			if current := countCurrent(group); err == nil && !dry && current < replicas {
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
		_, _, config, err := s.readReplicas(ctx, name)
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
			if jsapi.HasCode(err, jsapi.InvalidConfig, jetstream.JSErrCodeMaximumConsumersLimit) {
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
// The absence of a replica is confirmed, as by [replicas.Confirm]. An outdated replica may
// have replied: see [Store.Current].
func (s *Store) Streams(ctx context.Context) (found []*jetstream.StreamInfo, err error) {
	for _, name := range []string{s.mailName(), s.deadName()} {
		read := func(ctx context.Context) (*jetstream.StreamInfo, error) {
			stream, err := s.js.Stream(ctx, name)
			if err != nil {
				return nil, err
			}
			return stream.CachedInfo(), nil
		}

		err := s.retry(ctx, func(ctx context.Context) error {
			info, err := replicas.ReadConfirmed(ctx, read)
			if err == nil {
				found = append(found, info)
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

// readReplicas returns a stream's configured number of replicas, their state, and its settings. The
// settings are raw JSON, so that an update preserves those that this version does not know.
func (s *Store) readReplicas(ctx context.Context, name string) (have int, group *jetstream.ClusterInfo, config map[string]json.RawMessage, err error) {
	var info struct {
		Config  map[string]json.RawMessage `json:"config"`
		Cluster *jetstream.ClusterInfo     `json:"cluster"`
	}
	if err := s.apiRequest(ctx, "STREAM.INFO."+name, nil, &info); err != nil {
		return 0, nil, nil, err
	}
	err = json.Unmarshal(info.Config["num_replicas"], &have)
	return have, info.Cluster, info.Config, err
}

// countCurrent returns the number of replicas that are up to date, including the leader.
func countCurrent(group *jetstream.ClusterInfo) int {
	current := 1
	if group != nil {
		for _, r := range group.Replicas {
			if r.Current && !r.Offline {
				current++
			}
		}
	}
	return current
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
	m, err := conn.Request(ctx, s.nc, s.apiPrefix+verb, req)
	if err != nil {
		return s.explainDenied(verb, err)
	}
	return jsapi.Decode(m.Data, resp)
}
