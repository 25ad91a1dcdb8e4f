package mail

import (
	"context"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/replicas"
)

// currentStream returns a stream whose cached state is from a leader with a majority. It does not
// wait for one, so the caller must retry.
func (s *Store) currentStream(ctx context.Context, name string) (jetstream.Stream, error) {
	stream, err := s.js.Stream(ctx, name)
	if err != nil {
		return nil, s.explainDenied("STREAM.INFO."+name, err)
	}
	if err := replicas.CheckLeader(stream.CachedInfo().Cluster); err != nil {
		return nil, err
	}
	return stream, nil
}

// Current returns info, a result of [Store.Streams], if that is from a leader with a majority.
// Otherwise it reads the stream's state again, from such a leader.
func (s *Store) Current(ctx context.Context, info *jetstream.StreamInfo) (*jetstream.StreamInfo, error) {
	if replicas.CheckLeader(info.Cluster) == nil {
		return info, nil
	}

	current, err := retryIfUnanswered(ctx, s, func(ctx context.Context) (*jetstream.StreamInfo, error) {
		stream, err := s.js.Stream(ctx, info.Config.Name)
		if err != nil {
			return nil, err
		}
		return leaderStream{stream}.Info(ctx)
	})
	if err != nil {
		return nil, fmt.Errorf("stream %s: %w", info.Config.Name, err)
	}
	return current, nil
}

// A leaderStream is a stream whose Info accepts only the reply of a leader with a majority.
type leaderStream struct{ jetstream.Stream }

func (s leaderStream) Info(ctx context.Context, opts ...jetstream.StreamInfoOpt) (info *jetstream.StreamInfo, err error) {
	err = replicas.ReadFromLeader(ctx, kv.HandoverTimeout, func() (_ *jetstream.ClusterInfo, err error) {
		info, err = s.Stream.Info(ctx, opts...)
		if err != nil {
			return nil, err
		}
		return info.Cluster, nil
	})
	return info, err
}
