package mail

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/protocol/streamhold"
)

// OnHold reports whether an embedded server has lowered a stream's size limit to its current size,
// because the disk is nearly full.
func OnHold(cfg jetstream.StreamConfig) bool {
	_, held := cfg.Metadata[streamhold.Key]
	return held
}

// holdCacheTTL is how long a sender relies on what it has read about a hold, so that a burst of
// refused messages costs one request. It also limits that request.
const holdCacheTTL = time.Second

// A holdCache remembers whether the mail stream is on hold.
type holdCache struct {
	sem    chan struct{} // held while the fields below are used
	readAt time.Time
	held   bool
}

// explainHold returns err, and adds the cause if the mail stream has refused a message because it
// is on hold. The server's reply is the same as for a stream that messages have filled.
func (s *Sender) explainHold(ctx context.Context, err error) error {
	refusal, refused := errors.AsType[*jetstream.APIError](err)
	if !refused || !strings.Contains(refusal.Description, "maximum bytes") || !s.isOnHold(ctx) {
		return err
	}
	return fmt.Errorf("%w; %w", err, ErrOnHold)
}

// isOnHold reports whether the mail stream is known to be on hold.
func (s *Sender) isOnHold(ctx context.Context) bool {
	select {
	case s.hold.sem <- struct{}{}:
		defer func() { <-s.hold.sem }()
	case <-ctx.Done():
		return false
	}

	if time.Since(s.hold.readAt) >= holdCacheTTL {
		ctx, cancel := context.WithTimeout(ctx, holdCacheTTL)
		defer cancel()
		stream, err := s.Store.js.Stream(ctx, s.stream)
		s.hold.held = err == nil && OnHold(stream.CachedInfo().Config)
		s.hold.readAt = time.Now()
	}
	return s.hold.held
}
