package balance

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Somebody removes a member's wish as soon as it is there, before any view has the member. The member takes part all
// the same, a little later.
func TestWishIsRemovedBeforeAView(t *testing.T) {
	for _, mode := range []Mode{Default, StrictIndex} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a, nc := in(t, s, "a", Config{Mode: mode}), s.Connect()
			var wishes atomic.Int64
			natstest.Subscribe(t, nc, "fab.c.production.kv.g.g.b", func(m *nats.Msg) {
				if len(m.Data) == 0 || wishes.Add(1) > 1 {
					return
				}
				wipe := nats.NewMsg("$KV.fab_c_production.g.g.b")
				wipe.Header.Set("KV-Operation", "DEL")
				nc.PublishMsg(wipe)
			})
			in(t, s, "b", Config{Mode: mode})
			time.Sleep(time.Minute)
			a.awaitShare(t, time.Minute, 0, 1, 2)
			if n := wishes.Load(); n < 2 {
				t.Errorf("%d wishes, want another one", n)
			}
		})
	}
}

// A warner counts the warnings that have a text.
type warner struct {
	slog.Handler
	text string
	n    atomic.Int64
}

func (w *warner) Enabled(context.Context, slog.Level) bool { return true }

func (w *warner) Handle(_ context.Context, r slog.Record) error {
	if r.Level == slog.LevelWarn && strings.Contains(r.Message, w.text) {
		w.n.Add(1)
	}
	return nil
}

// The fence of an index has a record that is not the fabric's. The member that should have the index says so once, and
// has it when somebody has removed that record.
func TestFenceIsForeign(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc := s.Connect()
		n := nodeOn(t, s.Link(), "a")
		natstest.Request(t, nc, "$KV.fab_c_production.o.g.1", []byte("garbage"))
		log := &warner{Handler: slog.DiscardHandler, text: "fence"}
		g, err := Join(within(t, time.Minute), n, Config{
			Group: "g", Mode: StrictIndex, Workers: 2, Logger: slog.New(log), OnChange: func(Share) {},
		})
		natstest.Check(t, err)
		defer g.Leave(within(t, time.Minute))
		time.Sleep(time.Minute)
		if got := g.Share(); got.Workers != 1 || log.n.Load() != 1 {
			t.Errorf("%v, and %d warnings; want one index and one warning", got, log.n.Load())
		}
		natstest.Remove(t, nc, "$KV.fab_c_production.o.g.1")
		time.Sleep(time.Minute)
		if got := g.Share(); got.Workers != 2 {
			t.Errorf("%v after the record was removed, want both indices", got)
		}
	})
}
