package kv_test

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

const recorderStream = "fab_test_production_history"

// refuseForStorage answers a request about the recorder as an overcommitted server does.
func refuseForStorage(s *natstest.Server, verb string) (stop func()) {
	return s.Intercept("$JS.API.STREAM."+verb+"."+recorderStream, func([]byte) []byte {
		return []byte(`{"error":{"code":500,"err_code":10047,"description":"insufficient storage resources available"}}`)
	})
}

// leaveSizeTestUnfinished creates the recorder as it is while its size is being chosen.
func leaveSizeTestUnfinished(t *testing.T, s *natstest.Server) {
	t.Helper()
	cfg := jetstream.StreamConfig{Name: recorderStream, Subjects: []string{feed + "._"}, MaxBytes: 512 << 20}
	natstest.CreateStream(t, natstest.JetStream(t, s.Connect()), cfg)
}

func TestRecorderOnOvercommittedServer(t *testing.T) {
	const moment = 200 * time.Millisecond
	cases := map[string]func(*testing.T, *natstest.Server){
		"others block its creation": func(_ *testing.T, s *natstest.Server) {
			time.AfterFunc(moment, refuseForStorage(s, "CREATE"))
		},
		"others block its update": func(_ *testing.T, s *natstest.Server) {
			time.AfterFunc(moment, refuseForStorage(s, "UPDATE"))
		},
		"its own reservation blocks its update": func(t *testing.T, s *natstest.Server) {
			leaveSizeTestUnfinished(t, s)
			refuseForStorage(s, "UPDATE")
		},
	}
	for name, overcommit := range cases {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			b, _, _ := opened(t, s)
			overcommit(t, s)

			natstest.Check(t, b.EnsureRecorder(t.Context(), 0))

			time.Sleep(time.Second)
			cfg := natstest.Must(b.InspectRecorder(t.Context()))(t).Config
			if len(cfg.Sources) != 1 || cfg.MaxBytes > 64<<20 {
				t.Errorf("the recorder has %d sources and %d MiB, want one and at most 64", len(cfg.Sources), cfg.MaxBytes>>20)
			}
		})
	}
}

func TestOvercommittedServerCostsNoHistory(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, _, _ := opened(t, s)
		natstest.Check(t, b.EnsureRecorder(t.Context(), 0))
		time.Sleep(time.Second)
		before := natstest.Must(b.InspectRecorder(t.Context()))(t)
		refuseForStorage(s, "UPDATE")

		if err := b.EnsureRecorder(t.Context(), 1<<20); err == nil {
			t.Error("EnsureRecorder = nil, want the server's refusal")
		}
		if after := natstest.Must(b.InspectRecorder(t.Context()))(t); !after.Created.Equal(before.Created) {
			t.Error("a recorder with records was replaced")
		}
	})
}

func TestRecorderThatCannotBeDeletedNamesTheRemedy(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, _, _ := opened(t, s)
		leaveSizeTestUnfinished(t, s)
		refuseForStorage(s, "UPDATE")
		s.Intercept("$JS.API.STREAM.DELETE."+recorderStream, func([]byte) []byte { return nil })

		err := b.EnsureRecorder(t.Context(), 0)
		if want := "delete the empty stream " + recorderStream; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("EnsureRecorder = %v, want an error with %q", err, want)
		}
	})
}
