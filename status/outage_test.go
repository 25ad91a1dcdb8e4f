package status_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// Servers turn JetStream off when their disks are full, and keep their connections.
func TestSilentJetStreamIsAnOutage(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s.Link(), "a")
		observer := join(t, s.Link(), "web", passive)
		defer s.Intercept("$JS.API.>", func([]byte) []byte { return nil })()

		_, err := status.Read(natstest.Within(t, 3*time.Second), status.Config{Node: observer})
		outage, ok := errors.AsType[*status.OutageError](err)
		if !ok {
			t.Fatalf("Read = %v, want an OutageError", err)
		}
		if got := outage.Problem.Text; !strings.Contains(got, "disk") {
			t.Errorf("the problem = %q, want it to name the disk", got)
		}
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Read = %v, want it to match DeadlineExceeded too", err)
		}
		exports(t, exposition(t, observer), `natsfabric_problems_by_code{code="nats_writes_hang",fabric="shop/production"} 1`)
	})
}

// One process with a broken connection must not raise the alert of the whole fabric.
func TestSilentConnectionIsNoOutage(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s.Link(), "a")
		link := s.Link()
		observer := join(t, link, "web", passive)
		link.CutReplies()
		defer link.Heal()

		_, err := status.Read(natstest.Within(t, 3*time.Second), status.Config{Node: observer})
		if _, isOutage := errors.AsType[*status.OutageError](err); isOutage || err == nil {
			t.Errorf("Read = %v, want another error than an OutageError", err)
		}
	})
}
