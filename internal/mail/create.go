package mail

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// maxFirstSeq bounds the number at which a new stream begins.
const maxFirstSeq = 1 << 16

// firstSeq returns the number at which a stream that is made now begins to count. The number is low because
// of full disks: when a disk takes only a part of the first message in one of a stream's files, nats-server
// lists every number from 1 up to that message as lost, in memory. The number differs from one stream to the
// next, because a process may still have messages of a stream that was lost.
func firstSeq(now time.Time) uint64 { return 1 + uint64(now.UnixMicro())%maxFirstSeq }

// minStreamBytes is the smallest size with which a stream is made.
const minStreamBytes = 256 << 10

// MaxBoxes is how many mailboxes there can be. If neither the stream nor its account states a number,
// nats-server 2.15 and later takes 1000.
const MaxBoxes = 100_000

// create makes a stream. If the server or the account has less storage left than cfg asks for,
// the stream gets up to half of what there is: the bucket, which has no size of its own, needs
// the rest.
func (s *Store) create(ctx context.Context, cfg jetstream.StreamConfig) (jetstream.Stream, error) {
	want := cfg.MaxBytes
	if cfg.Name == s.mailName() {
		cfg.MaxConsumers = MaxBoxes
	}
	var st jetstream.Stream
	_, err := kv.CreateStream(cfg, minStreamBytes, func(next jetstream.StreamConfig) (err error) {
		cfg.Replicas, cfg.MaxBytes = next.Replicas, next.MaxBytes
		st, err = s.js.CreateStream(ctx, cfg)
		if refusedWith(err, codeTooManyConsumers) {
			cfg.MaxConsumers = -1 // the account states a smaller number
			st, err = s.js.CreateStream(ctx, cfg)
		}
		if refusedWith(err, codeInvalidConfig) && cfg.Duplicates > MinWindow {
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
