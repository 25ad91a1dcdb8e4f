package lock_test

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/lock"
)

// The leader of a replicated bucket replies that the record of a new lock does not exist. If it is
// a deposed one, it also lacks the lock's revision, and the holder waits for it to step down.
func TestMissingRecordInTheStaleWindow(t *testing.T) {
	for name, deposed := range map[string]bool{"deposed": true, "lost": false} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a, nc := join(t, s, "a", mutex), s.Connect()
			absent := natstest.Must(nc.Request(getSubject, []byte(`{"last_by_subj":"`+subjectOf("x")+`"}`), time.Second))(t).Data
			info := *natstest.Stream(t, natstest.JetStream(t, nc), stream).CachedInfo()
			held := a.acquire(t, "x")

			info.Config.Replicas = 3
			info.Cluster = &jetstream.ClusterInfo{Leader: "n1"}
			if !deposed {
				info.State.LastSeq = held.Token()
			}
			reply := natstest.Must(json.Marshal(info))(t)
			stopInfo := s.Intercept("$JS.API.STREAM.INFO."+stream, func([]byte) []byte { return reply })
			natstest.Must(inside.Host(a.node).Session.Bucket().Clock(t.Context()))(t) // reads the number of replicas
			stopGet := s.Intercept(getSubject, func(request []byte) []byte {
				if strings.Contains(string(request), subjectOf("x")) {
					return absent
				}
				return nil
			})

			wait, want := 20*time.Second, error(nil)
			if !deposed {
				wait, want = ttl, lock.ErrLost
			}
			time.Sleep(wait)
			if got := context.Cause(held.Context()); !errors.Is(got, want) {
				t.Errorf("after %v, the lock's cause is %v, want %v", wait, got, want)
			}
			stopInfo()
			stopGet()
			release(t, held)
		})
	}
}
