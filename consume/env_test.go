package consume

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/faultlog"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestFaultOfManyKeysIsLoggedAtALimitedRate(t *testing.T) {
	for _, result := range []error{errors.New("the database is down"), ErrNotBegun} {
		natstest.RunBubble(t, result.Error(), func(t *testing.T, s *natstest.Server) {
			var failed, lines, reported atomic.Int64
			log := natstest.OnLog(func(r slog.Record) {
				if !strings.Contains(r.Message, "handler") {
					return
				}
				count := int64(1)
				for attr := range r.Attrs {
					if attr.Key == faultlog.CountKey {
						count = attr.Value.Int64()
					}
				}
				lines.Add(1)
				reported.Add(count)
			})
			b := newFixture(t, s)
			b.publish(100, 100)
			a := b.join("a", Config{Logger: log, Backoff: time.Minute, MaxBackoff: time.Minute}, func(context.Context, *Message) error {
				failed.Add(1)
				return result
			})
			time.Sleep(3 * time.Second)
			a.stop()

			if got, want := lines.Load(), int64(faultlog.MaxLines+1); got != want {
				t.Errorf("got %d lines, want %d", got, want)
			}
			if got, want := reported.Load(), failed.Load(); got != want {
				t.Errorf("the lines report %d failures, want %d", got, want)
			}
		})
	}
}
