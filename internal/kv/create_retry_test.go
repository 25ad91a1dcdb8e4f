package kv_test

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A cluster refuses three replicas while it forms, and also when it has restarted without one of its
// servers. A bucket with one replica would keep that number permanently.
func TestCreateNeverFallsBackOnACluster(t *testing.T) {
	for _, refusal := range []string{"no suitable peers for placement", "no suitable peers for placement, miscellaneous issue"} {
		natstest.RunBubble(t, refusal, func(t *testing.T, s *natstest.Server) {
			s.Intercept("$JS.API.STREAM.CREATE.>", func(request []byte) []byte {
				var cfg jetstream.StreamConfig
				if json.Unmarshal(request, &cfg) != nil || cfg.Replicas != 3 {
					t.Errorf("got the request %s, want three replicas", request)
				}
				return []byte(`{"error":{"code":400,"err_code":10005,"description":"` + refusal + `"}}`)
			})

			began := time.Now()
			err := newHandle(t, s.Connect(), autoReplicas).Open(natstest.Within(t, time.Minute))
			if want := "--replicas 1"; err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("Open = %v, want an error that names %s", err, want)
			}
			if got := time.Since(began); got < 2*time.Second || got > 4*time.Second {
				t.Errorf("Open fails after %v, want about 3s, in which a new cluster has formed", got)
			}
		})
	}
}

// A cluster of two servers has no room for the default number of replicas.
func TestLostBucketKeepsItsSingleReplica(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		opened(t, s)
		b, nc, _ := opened(t, s, autoReplicas)
		deleteBucket(t, nc)

		asked := make(chan int, 1)
		s.Intercept("$JS.API.STREAM.CREATE.>", func(request []byte) []byte {
			var cfg jetstream.StreamConfig
			natstest.Check(t, json.Unmarshal(request, &cfg))
			asked <- cfg.Replicas
			return []byte(`{"error":{"code":400,"err_code":10027,"description":"maximum number of streams reached"}}`)
		})
		b.Open(natstest.Within(t, time.Minute))
		if got := natstest.Await(t, "a request to create the bucket", asked); got != 1 {
			t.Errorf("the request has %d replicas, want 1", got)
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
