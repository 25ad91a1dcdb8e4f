package kv_test

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A cluster that is still adding its voters refuses three replicas in the same words as one that
// has only two servers. The bucket may fall back to one replica only if the refusal lasts.
func TestCreateWhileTheClusterForms(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		began := time.Now()
		fellBack := make(chan time.Duration, 1)
		report := sync.OnceFunc(func() { fellBack <- time.Since(began) })
		s.Intercept("$JS.API.STREAM.CREATE.>", func(request []byte) []byte {
			var cfg jetstream.StreamConfig
			if json.Unmarshal(request, &cfg) == nil && cfg.Replicas == 1 {
				report()
			}
			return []byte(`{"error":{"code":400,"err_code":10005,"description":"no suitable peers for placement"}}`)
		})

		newHandle(t, s.Connect(), autoReplicas).Open(natstest.Within(t, time.Minute))
		if got := natstest.Await(t, "a request for one replica", fellBack); got < 2*time.Second || got > 4*time.Second {
			t.Errorf("the bucket falls back to one replica after %v, want about 3s", got)
		}
	})
}

// The error names the refusal, whether the deadline falls between two requests or into one.
func TestDeadlineDuringABriefRefusal(t *testing.T) {
	for name, answered := range map[string]int32{"between requests": 100, "during a request": 1} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var requests atomic.Int32
			s.Intercept("$JS.API.STREAM.CREATE.>", func([]byte) []byte {
				if requests.Add(1) > answered {
					time.Sleep(time.Second)
				}
				return []byte(`{"error":{"code":400,"err_code":10005,"description":"no suitable peers for placement"}}`)
			})

			err := newHandle(t, s.Connect(), autoReplicas).Open(natstest.Within(t, 150*time.Millisecond))
			if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "no suitable peers") {
				t.Errorf("got %v, want the deadline and the refusal", err)
			}
			time.Sleep(time.Second) // until the late answer is sent
		})
	}
}

// The servers that the placement of a lost bucket names may be lost too.
func TestLostBucketIsRecreatedWithoutItsServers(t *testing.T) {
	natstest.Long(t)
	for _, refusal := range []string{"no suitable peers for placement, peer offline", "no suitable peers for placement"} {
		natstest.RunBubble(t, refusal, func(t *testing.T, s *natstest.Server) {
			nc := s.Connect()
			js := natstest.JetStream(t, nc)
			open(t, newHandle(t, nc))
			b := newHandle(t, nc, autoReplicas)
			info, _, err := b.Inspect(t.Context())
			natstest.Check(t, err)
			info.Config.Placement = &jetstream.Placement{Tags: []string{"east"}}
			natstest.UpdateStream(t, js, info.Config)
			open(t, b)
			natstest.DeleteStream(t, js, info.Config.Name)

			var placed, unplaced atomic.Int32
			s.Intercept("$JS.API.STREAM.CREATE.>", func(request []byte) []byte {
				var cfg jetstream.StreamConfig
				if json.Unmarshal(request, &cfg) == nil && cfg.Placement == nil {
					unplaced.Add(1)
				} else {
					placed.Add(1)
				}
				return []byte(`{"error":{"code":400,"err_code":10005,"description":"` + refusal + `"}}`)
			})
			b.Open(natstest.Within(t, time.Minute))
			if placed.Load() == 0 || unplaced.Load() == 0 {
				t.Errorf("%d requests have the placement and %d have none, want both kinds", placed.Load(), unplaced.Load())
			}
		})
	}
}
