package kv_test

import (
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const lapseSubject = "$KV.fab_test_production.n.a.lapse"

// repeatableWrite returns a write whose guard admits every attempt.
func repeatableWrite() kv.Write {
	return kv.Write{Key: "n.a.lapse", Value: []byte("mine"), GuardKey: "c.p.a", ID: new(kv.WriteID)}
}

func putUnanswered(t *testing.T, b *kv.Bucket, w kv.Write) {
	t.Helper()
	if err := b.PutOnce(t.Context(), w); !errors.Is(err, kv.ErrUnknown) {
		t.Fatalf("PutOnce = %v, want ErrUnknown", err)
	}
}

func TestRetryWithAnID(t *testing.T) {
	natstest.Medium(t)
	for _, tt := range []struct {
		name            string
		window          time.Duration
		reconnect, long bool
		wantStoredAgain bool
	}{
		{name: "the default window"},
		{name: "a long window", window: time.Hour},
		{name: "a short window", window: 100 * time.Millisecond, wantStoredAgain: true},
		{name: "a reconnect", reconnect: true, wantStoredAgain: true},
		{name: "a record with pages", long: true, wantStoredAgain: true},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			b, nc, link := opened(t, s, func(cfg *kv.Config) { cfg.PID = "a" })
			natstest.Check(t, b.History().Ensure(t.Context(), 0))
			js := natstest.JetStream(t, nc)
			cfg := natstest.Stream(t, js, stream).CachedInfo().Config
			cfg.Duplicates = tt.window
			natstest.UpdateStream(t, js, cfg)

			w := repeatableWrite()
			if tt.long {
				w.Value = make([]byte, 5000)
			}
			s.SlowDisk("$KV.fab_test_production.n.>", 0).Stall(2 * time.Second)
			putUnanswered(t, b, w)
			if tt.reconnect {
				link.Kill()
			}
			time.Sleep(2 * time.Second)
			first := get(t, b, w.Key).Rev
			claim := put(t, b, "c.e.x", "a duplicate's revision is below this one", 0)

			natstest.Check(t, b.PutOnce(t.Context(), w))
			if got := get(t, b, w.Key).Rev != first; got != tt.wantStoredAgain {
				t.Errorf("stored again: %t, want %t", got, tt.wantStoredAgain)
			}

			claim = put(t, b, "c.e.x", "later", claim)
			time.Sleep(time.Second)
			past := natstest.Must(b.History().Last(t.Context(), time.Now(), "c.e.x"))(t)
			if len(past) != 1 || past[0].Rev != claim {
				t.Errorf("the history has %+v, want the revision %d", past, claim)
			}
		})
	}
}

// The first attempt is lost, and another process stores a record of its own with that ID.
func TestCopiedIDSuppressesNoWrite(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, nc, _ := opened(t, s)
		account := s.Running().GlobalAccount()
		lost := natstest.Must(nc.SubscribeSync("lost"))(t)
		natstest.Check(t, account.AddMapping(lapseSubject, lost.Subject))
		w := repeatableWrite()
		putUnanswered(t, b, w)
		account.RemoveMapping(lapseSubject)

		id := natstest.Must(lost.NextMsg(time.Second))(t).Header.Get(nats.MsgIdHdr)
		js := natstest.JetStream(t, nc)
		natstest.Must(js.Publish(t.Context(), "$KV.fab_test_production.s.b", w.Value, jetstream.WithMsgID(id)))(t)

		putUnanswered(t, b, w)
		natstest.Check(t, b.PutOnce(t.Context(), w))
		if got := string(get(t, b, w.Key).Value); got != "mine" {
			t.Errorf("the record is %q, want %q", got, "mine")
		}
	})
}

// A replicated stream of nats-server 2.11 remembers an ID before it checks the guard.
func TestRefusedIDIsNotUsedAgain(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, nc, _ := opened(t, s)
		attempts := natstest.Must(nc.SubscribeSync(lapseSubject))(t)
		w := repeatableWrite()
		w.GuardRev = 1

		var ids []string
		for range 2 {
			if err := b.PutOnce(t.Context(), w); !errors.Is(err, kv.ErrRefused) {
				t.Fatalf("PutOnce = %v, want ErrRefused", err)
			}
			ids = append(ids, natstest.Must(attempts.NextMsg(time.Second))(t).Header.Get(nats.MsgIdHdr))
		}
		if ids[0] == ids[1] {
			t.Errorf("the IDs are %q, want two different ones", ids)
		}
	})
}
