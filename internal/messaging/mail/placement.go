package mail

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
)

var errUnrelatedServer = errors.New("the server at an advertised address lacks this fabric's bucket, and may be an unrelated one")

// createBesideBucket creates a stream with as many replicas as the fabric's bucket has, and in the
// same place. If the bucket cannot be read, [Config].Replicas applies, and JetStream chooses the
// place.
//
// Without the bucket, it creates nothing at an address that a server has only advertised. An
// unrelated server there would confirm messages that no receiver ever gets.
func (s *Store) createBesideBucket(ctx context.Context, cfg jetstream.StreamConfig) (jetstream.Stream, error) {
	read, cancel := context.WithTimeout(ctx, requestTimeout/2) // a missing permission causes a timeout
	defer cancel()
	reconnects := s.nc.Stats().Reconnects
	bucket, err := s.js.Stream(read, kv.StreamOf(s.cfg.Name))

	isLearned := conn.IsAtLearnedAddress(s.nc)
	switch {
	case !s.nc.IsConnected(), s.nc.Stats().Reconnects != reconnects: // the next server may be another
		return nil, nats.ErrConnectionReconnecting
	case err != nil && isLearned:
		return nil, errUnrelatedServer
	case err != nil:
		cfg.Replicas = s.cfg.Replicas
		return s.create(ctx, cfg)
	}

	info := bucket.CachedInfo()
	cfg.Replicas = info.Config.Replicas
	cfg.Placement = kv.PlacementBeside(info, s.nc)
	st, err := s.create(ctx, cfg)
	if err == nil {
		s.removeOwnPlacement(ctx, st.CachedInfo().Config, info)
	}
	return st, err
}

// removeOwnPlacement removes the placement of a stream that was created with cfg beside model,
// unless the operator has set it. A failure is only logged, because the stream works either way.
func (s *Store) removeOwnPlacement(ctx context.Context, cfg jetstream.StreamConfig, model *jetstream.StreamInfo) {
	if cfg.Placement == nil || model.Config.Placement != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout/2)
	defer cancel()
	cfg.Placement = nil
	if _, err := s.js.UpdateStream(ctx, cfg); err != nil {
		s.cfg.Logger.Info("the new stream keeps a placement in the cluster of the bucket", "stream", cfg.Name, "err", err)
	}
}
