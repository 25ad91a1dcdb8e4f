package kv

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/pause"
)

// nats-server 2.15.3 checks and reserves storage in two steps. So fabrics that run
// chooseRecorderSize at the same moment can reserve more than it has. Until a stream is deleted, it
// then refuses to create or update any stream, even to make one smaller.

// overcommitTimeout is how long other fabrics get to free their reservations.
const overcommitTimeout = time.Second

// updateRecorderOnFullServer applies cfg after JetStream has refused that update for lack of storage.
// It returns refusal if the recorder would grow, because the storage is then really missing.
func (b *Bucket) updateRecorderOnFullServer(ctx context.Context, cfg jetstream.StreamConfig, refusal error) error {
	have, err := b.InspectRecorder(ctx)
	if err != nil {
		return err
	}
	if cfg.MaxBytes > have.Config.MaxBytes {
		return refusal
	}

	neverUsed := len(have.Config.Sources) == 0 && have.State.Msgs == 0
	if !neverUsed || cfg.MaxBytes == have.Config.MaxBytes {
		return b.setRecorderAwaitingStorage(ctx, verbUpdate, cfg)
	}

	if err := b.callAPI(ctx, verbDelete+cfg.Name, "", new(struct{})); err != nil {
		return fmt.Errorf("the server has reserved more storage than it has, so delete the empty stream %s first: %w", cfg.Name, err)
	}
	return b.setRecorderAwaitingStorage(ctx, verbCreate, cfg)
}

// setRecorderAwaitingStorage retries setRecorder for overcommitTimeout while no storage is left.
func (b *Bucket) setRecorderAwaitingStorage(ctx context.Context, verb string, cfg jetstream.StreamConfig) error {
	for waited := time.Duration(0); ; waited += createRetryInterval {
		err := b.setRecorder(ctx, verb, cfg)
		e := apiErrorOf(err)
		if e == nil || !e.lacksStorage() || waited >= overcommitTimeout {
			return err
		}
		if waitErr := pause.For(ctx, createRetryInterval); waitErr != nil {
			return fmt.Errorf("%w: %s", waitErr, e.Description)
		}
	}
}
