package status_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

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

// After most servers of a cluster have stopped, requests first time out, and then the remaining
// server reports that it has no quorum. Both outages have the same code.
func TestWatchNamesTheCauseOfASilence(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.Tune(func(o *server.Options) { o.Cluster.Name = "nats" })
		s.Restart()
		observer := join(t, s.Link(), "web")

		var noQuorum atomic.Bool
		defer s.Intercept("$JS.API.STREAM.MSG.GET.>", func([]byte) []byte {
			if !noQuorum.Load() {
				return nil
			}
			return []byte(`{"error":{"code":503,"err_code":10008,"description":"JetStream system temporarily unavailable"}}`)
		})()

		// Each outage changes the reply, so the silence returns after the cause has been named.
		var got []string
		for _, err := range status.Watch(natstest.Within(t, time.Minute), status.Config{Node: observer}) {
			if outage, ok := errors.AsType[*status.OutageError](err); ok {
				cause, _, _ := strings.Cut(outage.Problem.Text, ",")
				got = append(got, cause)
				noQuorum.Store(!noQuorum.Load())
			}
		}

		if want := []string{"JetStream does not reply", "NATS has no quorum"}; !slices.Equal(got, want) {
			t.Errorf("Watch yielded the outages %q, want %q", got, want)
		}
	})
}
