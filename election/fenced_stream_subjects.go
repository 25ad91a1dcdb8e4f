package election

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/token"
)

// Only the publisher itself sets headers that begin with expected: they are its guard. The header
// rollup would remove the fence's record.
const (
	expected = "nats-expected-"
	rollup   = "nats-rollup"
)

// lookAfter is the number of attempts without a receiver after which the publisher looks at the
// stream. By then a change of the stream's leader, during which nobody answers, is mostly over.
const lookAfter = 8

// admit returns an error if m can never be stored. The stream's subjects may have changed, so admit
// asks the server before it refuses a subject.
func (p *StreamPublisher) admit(ctx context.Context, m *nats.Msg) error {
	if m.Subject == p.subject {
		return &ConfigError{"subject", "it is the fence's"}
	}
	for key := range m.Header {
		if key := strings.ToLower(key); strings.HasPrefix(key, expected) || key == rollup {
			return &ConfigError{"header", key + " is not for a fenced stream"}
		}
	}
	p.mu.Lock()
	subjects := p.subjects
	p.mu.Unlock()
	if covered(m.Subject, subjects) == nil {
		return nil
	}
	return p.look(ctx, m.Subject)
}

// look asks the server whether subject is one of the stream's.
func (p *StreamPublisher) look(ctx context.Context, subject string) error {
	ctx, cancel := context.WithTimeout(ctx, tryFor)
	defer cancel()
	s, err := p.js.Stream(ctx, p.name)
	if err != nil {
		return err
	}
	subjects := s.CachedInfo().Config.Subjects
	p.mu.Lock()
	p.subjects = subjects
	p.mu.Unlock()
	return covered(subject, subjects)
}

// lost returns an error if nobody received attempt n because the stream, or its subject, is gone.
// If it returns nil, the stream may have no leader for a moment.
func (p *StreamPublisher) lost(ctx context.Context, n int, subject string) error {
	if n%lookAfter != lookAfter-1 {
		return nil
	}
	err := p.look(ctx, subject)
	if errors.Is(err, ErrConfig) || errors.Is(err, jetstream.ErrStreamNotFound) {
		return err
	}
	return nil
}

// covered returns an error unless subject has no wildcards and matches one of filters.
func covered(subject string, filters []string) error {
	if !token.Literal(subject) {
		return &ConfigError{"subject", fmt.Sprintf("%q is none to publish to", subject)}
	}
	for _, f := range filters {
		if token.Matches(subject, f) {
			return nil
		}
	}
	return &ConfigError{"subject", fmt.Sprintf("%q is not the stream's, which has %q", subject, filters)}
}
