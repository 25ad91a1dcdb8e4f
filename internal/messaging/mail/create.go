package mail

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
)

// maxFirstSeq bounds the first sequence of a new stream.
const maxFirstSeq = 1 << 16

// firstSeq returns the first sequence for a stream that is created now. It varies, because a process may
// still hold messages of a lost stream with the same name. It is low because of full disks: if the first
// message of a stream file is written only in part, nats-server lists every sequence from 1 up to it as
// lost, in memory.
func firstSeq(now time.Time) uint64 { return 1 + uint64(now.UnixMicro())%maxFirstSeq }

// minStreamBytes is the smallest size limit with which a stream is created.
const minStreamBytes = 256 << 10

// MaxBoxes is the limit for mailboxes. Without an explicit limit on the stream or the account, nats-server
// 2.15 and later allows only 1000.
const MaxBoxes = 100_000

// create creates a stream. If less storage is available than cfg requests, the stream gets at most half of
// it, because the bucket has no reservation of its own and needs the rest.
func (s *Store) create(ctx context.Context, cfg jetstream.StreamConfig) (jetstream.Stream, error) {
	if err := conn.CheckBeforeCreate(s.nc); err != nil {
		return nil, err
	}
	if err := s.caseCheck.Fabric(ctx, s.cfg.Name); err != nil {
		return nil, err
	}

	want := cfg.MaxBytes
	cfg.Metadata = map[string]string{ageMarkKey: markChosen}
	if cfg.Name == s.mailName() {
		cfg.MaxConsumers = MaxBoxes
	}
	var st jetstream.Stream
	_, err := kv.CreateStream(cfg, minStreamBytes, func(next jetstream.StreamConfig) (err error) {
		cfg.Replicas, cfg.MaxBytes = next.Replicas, next.MaxBytes
		st, err = s.js.CreateStream(ctx, cfg)
		if jsapi.HasCode(err, jetstream.JSErrCodeMaximumConsumersLimit) {
			cfg.MaxConsumers = -1 // the account has a lower limit
			st, err = s.js.CreateStream(ctx, cfg)
		}
		if jsapi.HasCode(err, jsapi.InvalidConfig) && cfg.Duplicates > MinWindow {
			cfg.Duplicates = MinWindow // the server limits it
			st, err = s.js.CreateStream(ctx, cfg)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	if cfg.MaxBytes < want {
		cfg.MaxBytes = max(cfg.MaxBytes/2, minStreamBytes)
		if smaller, err := s.js.UpdateStream(ctx, cfg); err == nil {
			st = smaller
		}
		s.cfg.Logger.Warn("JetStream has little storage left: the stream is smaller than it should be",
			"stream", cfg.Name, "bytes", st.CachedInfo().Config.MaxBytes, "want", want)
	}
	s.cfg.Logger.Info("stream created", "stream", cfg.Name, "replicas", cfg.Replicas)
	return st, nil
}
