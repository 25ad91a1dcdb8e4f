package kv_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestReadsWaitOnlyForAHandover(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, _, _ := opened(t, s)
		var silent atomic.Bool
		stepDown := func() (elect func()) {
			return s.Intercept("$JS.API.STREAM.MSG.GET.>", func([]byte) []byte {
				if silent.Load() {
					return nil
				}
				return []byte(`{"error":{"code":503,"err_code":10008}}`)
			})
		}
		read := func(when string, want error, limit time.Duration) {
			t.Helper()
			began := time.Now()
			if _, err := b.Get(t.Context(), "k"); !errors.Is(err, want) {
				t.Errorf("%s: Get = %v, want %v", when, err, want)
			}
			if took := time.Since(began); took > limit {
				t.Errorf("%s: Get took %v, want at most %v", when, took, limit)
			}
		}

		elect := stepDown()
		read("when the quorum is lost", kv.ErrNoLeader, time.Second)
		read("later", kv.ErrNoLeader, 0)

		silent.Store(true)
		b.Get(t.Context(), "k")
		silent.Store(false)
		read("after a timeout", kv.ErrNoLeader, 0)

		elect()
		read("with a leader", nil, 0)
		time.AfterFunc(400*time.Millisecond, stepDown())
		read("in the next handover", nil, time.Second)
	})
}
