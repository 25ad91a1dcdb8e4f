package kv_test

import (
	"bytes"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// One kind of request always gets its reply late, and all others get theirs at once.
func TestMoveOutlastsARequestThatIsAlwaysSlow(t *testing.T) {
	natstest.Gate(t)
	for _, slow := range []string{"STREAM.UPDATE", "STREAM.CREATE", "STREAM.DELETE", "STREAM.INFO", "STREAM.MSG.GET", "$KV"} {
		natstest.RunBubble(t, slow, func(t *testing.T, s *natstest.Server) {
			nc := s.Connect()
			f := newMovedFabric(t, nc, "f", 1)
			natstest.Subscribe(t, nc, "late.>", func(m *nats.Msg) {
				time.AfterFunc(1150*time.Millisecond, func() { nc.Publish(strings.TrimPrefix(m.Subject, "late."), m.Data) })
			})
			s.RelayAPI(func(m *nats.Msg) (taken bool) {
				if strings.Contains(m.Subject, slow) {
					m.Reply = "late." + m.Reply
				}
				return false
			})

			ctx := kv.WithReadTimeout(within(t, moveTimeout), 20*time.Second)
			natstest.Must(f.handle(t, s.Connect(), viaRelay).RaiseRevision(ctx, f.minRev, false))(t)
			f.checkMoved(t)
		})
	}
}

func TestMoveDoublesItsTimeoutUpToALimit(t *testing.T) {
	for name, tt := range map[string]struct {
		commandTimeout time.Duration
		wantSeconds    []int
	}{
		"the default timeout": {commandTimeout: 5 * time.Second, wantSeconds: []int{1, 1, 1, 1, 1}},
		"a longer timeout":    {commandTimeout: 15 * time.Second, wantSeconds: []int{1, 2, 3, 3, 3}},
		"a very long timeout": {commandTimeout: time.Hour, wantSeconds: []int{1, 2, 4, 8, 8}},
		"no command":          {wantSeconds: []int{1, 2, 4, 8, 8}},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			f := newMovedFabric(t, s.Connect(), "f", 1)
			var mu sync.Mutex
			var sent []time.Time
			lossy := tappedBy(s)(func(written []byte) {
				if !bytes.Contains(written, []byte("._staged.c.e.job")) {
					return
				}
				mu.Lock()
				defer mu.Unlock()
				sent = append(sent, time.Now())
				if len(sent) <= len(tt.wantSeconds) {
					written[bytes.Index(written, []byte(" _INBOX."))+1] = 'X' // loses the reply
				}
			})

			ctx := kv.WithReadTimeout(within(t, moveTimeout), tt.commandTimeout)
			natstest.Must(f.handle(t, lossy).RaiseRevision(ctx, f.minRev, false))(t)

			mu.Lock()
			defer mu.Unlock()
			var got []int
			for i, retried := range sent[1:] {
				got = append(got, int(retried.Sub(sent[i]).Seconds()))
			}
			if !slices.Equal(got, tt.wantSeconds) {
				t.Errorf("the write was retried after %v seconds, want %v", got, tt.wantSeconds)
			}
		})
	}
}

// A server behind a leaf node denies a request by not replying.
func TestMoveGivesUpOnAnUnansweredPermissionProbe(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		f := newMovedFabric(t, s.Connect(), "f", 1)
		s.RelayAPI(func(m *nats.Msg) (taken bool) { return strings.HasSuffix(m.Subject, "_move") })

		began := time.Now()
		if _, err := f.handle(t, s.Connect(), viaRelay).RaiseRevision(within(t, moveTimeout), f.minRev, false); err == nil {
			t.Error("RaiseRevision = nil, want an error")
		}
		if got := time.Since(began); got > 16*time.Second {
			t.Errorf("RaiseRevision took %v, want at most 16 s", got)
		}
	})
}
