package status_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Snapshots and events have the lines of an error on one line, whatever kind of work has failed.
func TestErrorWithLineBreaksIsReadable(t *testing.T) {
	natstest.Medium(t)
	joined := errors.Join(errors.New("fetch: status 502"), errors.New("rollback:\tconnection reset"))
	const want = "fetch: status 502; rollback: connection reset"

	for name, fail := range map[string]func(o *orderStream){
		"leader": func(o *orderStream) {
			electionOf(o.t, o.members["web"], "billing").Lead(o.t.Context(), func(context.Context, *election.Term) error { return joined })
		},
		"job": func(o *orderStream) {
			electionOf(o.t, o.members["web"], "backup").Once(o.t.Context(), time.Hour, func(context.Context, *election.Term) error { return joined })
		},
		"worker": func(o *orderStream) {
			worker := inside.Host(o.members["web"]).Session.TrackFailures("crawl")
			for range lease.FailureThreshold {
				worker.Failed(joined)
			}
		},
		"stuck message": func(o *orderStream) {
			o.publish(1)
			o.consume("web", consume.Config{}, func(context.Context, *consume.Message) error { return joined })
		},
		"skipped message": func(o *orderStream) {
			o.publish(1)
			o.consume("web", consume.Config{Attempts: 1}, func(context.Context, *consume.Message) error { return joined })
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			began := time.Now()
			o := newOrderStream(t, s, jetstream.StreamConfig{})
			fail(o)
			time.Sleep(2 * time.Second)

			shown := text(t, o.read(o.connectionOnlyConfig())) + text(t, o.events(began))
			mentions := strings.Count(shown, "fetch:")
			if mentions == 0 {
				t.Fatalf("the error is not shown in %s", shown)
			}
			if got := strings.Count(shown, want); got != mentions {
				t.Errorf("%d mentions of the error read %q, want all %d: %s", got, want, mentions, shown)
			}
		})
	}
}
