package election

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/protocol/streamrecord"
)

// Callers may not set these headers. The first kind is the publisher's own guard, and a rollup would remove
// the fence.
const (
	expectedHeaderPrefix = "nats-expected-"
	rollupHeader         = "nats-rollup"
)

// streamCheckAttempts is the number of attempts without a responder after which the publisher checks that
// the stream still exists. By then, an election of the stream's leader is usually over.
const streamCheckAttempts = 8

// validate returns an error if m can never be stored. The stream's subjects may have changed, so it asks
// the server before it rejects a subject.
func (p *StreamPublisher) validate(ctx context.Context, m *nats.Msg) error {
	if m.Subject == p.fenceSubject {
		return &ConfigError{"subject", "it is reserved for the fence"}
	}
	if streamrecord.IsMarked(m.Header) {
		return &ConfigError{"header", streamrecord.Header + " is reserved, because readers skip messages with it"}
	}
	for key := range m.Header {
		if key := strings.ToLower(key); strings.HasPrefix(key, expectedHeaderPrefix) || key == rollupHeader {
			return &ConfigError{"header", key + " is not allowed on a fenced stream"}
		}
	}
	p.mu.Lock()
	subjects := p.subjects
	p.mu.Unlock()
	if checkSubject(m.Subject, subjects) == nil {
		return nil
	}

	s, err := p.awaitStream(ctx)
	if err != nil {
		return err
	}
	return p.refreshSubjects(s, m.Subject)
}

// refreshSubjects notes the subjects of s, which has just been read, and checks subject against
// them.
func (p *StreamPublisher) refreshSubjects(s jetstream.Stream, subject string) error {
	subjects := s.CachedInfo().Config.Subjects
	p.mu.Lock()
	p.subjects = subjects
	p.mu.Unlock()
	return checkSubject(subject, subjects)
}

// checkStreamGone returns an error if attempt n had no responder because the stream or its subject is gone.
// Otherwise the stream may only be electing a leader.
func (p *StreamPublisher) checkStreamGone(ctx context.Context, n int, subject string) error {
	if n%streamCheckAttempts != streamCheckAttempts-1 {
		return nil
	}
	s, err := p.readStream(ctx)
	if err == nil {
		err = p.refreshSubjects(s, subject)
	}
	if errors.Is(err, ErrConfig) || errors.Is(err, jetstream.ErrStreamNotFound) {
		return err
	}
	return nil
}

// checkSubject returns an error unless subject has no wildcards and matches one of filters.
func checkSubject(subject string, filters []string) error {
	if !names.Literal(subject) {
		return &ConfigError{"subject", fmt.Sprintf("%q is not a literal subject", subject)}
	}
	for _, f := range filters {
		if names.Matches(subject, f) {
			return nil
		}
	}
	return &ConfigError{"subject", fmt.Sprintf("%q is not among the stream's subjects %q", subject, filters)}
}
