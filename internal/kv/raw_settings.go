package kv

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"
)

// rawSettings are the settings of a stream by their JSON names. Unlike a jetstream.StreamConfig,
// they keep the settings that this release does not know. A value is a json.RawMessage until it is
// changed.
type rawSettings map[string]any

// UnmarshalJSON keeps each value as it is, because a float64 cannot hold every revision.
func (s *rawSettings) UnmarshalJSON(data []byte) error {
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(data, &fields); err != nil {
		return err
	}
	*s = rawSettings{}
	for name, value := range fields {
		(*s)[name] = value
	}
	return nil
}

// readSettings reads the settings of the bucket.
func (b *Bucket) readSettings(ctx context.Context) (rawSettings, error) {
	var info struct {
		Config rawSettings `json:"config"`
	}
	if err := b.readAPI(ctx, verbInfo+b.stream(), "", &info); err != nil {
		return nil, fmt.Errorf("bucket %s: %w", b.cfg.Name, err)
	}
	return info.Config, nil
}

// sendSettings creates or updates the bucket, and returns the settings that it then has.
func (b *Bucket) sendSettings(ctx context.Context, verb string, settings rawSettings) (jetstream.StreamConfig, error) {
	req, err := json.Marshal(settings)
	if err != nil {
		return jetstream.StreamConfig{}, err
	}
	action := "update"
	if verb == verbCreate {
		action = "create"
	}
	var info jetstream.StreamInfo
	if err := b.callAPI(ctx, verb+b.stream(), string(req), &info); err != nil {
		return jetstream.StreamConfig{}, fmt.Errorf("%s bucket %s: %w", action, b.cfg.Name, err)
	}
	return info.Config, nil
}
