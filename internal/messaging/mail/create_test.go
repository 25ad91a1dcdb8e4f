package mail

import (
	"context"
	"errors"
	"log/slog"
	"reflect"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func testConfig() Config {
	return Config{Name: "fab_c_e", Mail: "m.*.*", Dead: "x.*.*", Replicas: 1, Bytes: 64 << 20, Quota: 10, Age: Window, Logger: slog.New(slog.DiscardHandler)}
}

func opened(t *testing.T, s *natstest.Server) (*Store, map[string]*jetstream.StreamInfo) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	o := New(s.Connect(), testConfig())
	natstest.Check(t, o.Open(ctx, true))
	found, err := o.Streams(ctx)
	if err != nil || len(found) != 2 {
		t.Fatalf("Streams = %v, %v", found, err)
	}
	infos := map[string]*jetstream.StreamInfo{}
	for _, info := range found {
		infos[info.Config.Name] = info
	}
	return o, infos
}

// With low numbers, a full disk costs the server little memory.
func TestNewStreamsHaveLowNumbers(t *testing.T) {
	_, infos := opened(t, natstest.Start(t))
	for name, info := range infos {
		if got := info.Config.FirstSeq; got < 1 || got > maxFirstSeq || HighNumbers(info) {
			t.Errorf("%s begins at %d, want 1 to %d", name, got, maxFirstSeq)
		}
	}
}

// Mail takes no more than its part of a small store, so that the bucket has room.
func TestMailInSmallStore(t *testing.T) {
	const store = 10 << 20
	_, infos := opened(t, natstest.Start(t, func(o *server.Options) { o.JetStreamMaxStore = store }))
	var sum int64
	for name, info := range infos {
		if info.Config.MaxBytes < minStreamBytes {
			t.Errorf("%s has %d bytes, want at least %d", name, info.Config.MaxBytes, minStreamBytes)
		}
		sum += info.Config.MaxBytes
	}
	if sum > store*3/4 {
		t.Errorf("the two streams have %d of %d bytes, want at most three quarters", sum, store)
	}
}

// Streams that begin at a time in microseconds are renewed when they are empty, and not before.
func TestRenew(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		js := natstest.JetStream(t, s.Connect())
		o := New(s.Connect(), testConfig())
		for _, cfg := range []jetstream.StreamConfig{o.mailConfig(), o.deadConfig()} {
			cfg.FirstSeq, cfg.Replicas = uint64(time.Now().UnixMicro()), 1
			if cfg.Name == o.deadName() {
				cfg.MaxBytes = closedBytes // as a renewal leaves it that is killed
			}
			natstest.CreateStream(t, js, cfg)
		}
		natstest.Must(js.Publish(t.Context(), "m.a.b", []byte("hello")))(t)
		provided, alive := 0, map[string]bool{}
		renew := func(limit time.Duration) ([]*ConfigError, error) {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			return o.Recreate(ctx, false, func(context.Context) (map[string]bool, error) { return alive, nil }, func(context.Context) error { provided++; return nil })
		}
		found, err := renew(500 * time.Millisecond)
		waiting, ok := errors.AsType[*WaitingError](err)
		if !ok || !reflect.DeepEqual(waiting.Left, []Leftover{{"fab_c_e_mail", 1, []string{"a"}}}) || provided != 0 || len(found) != 1 {
			t.Errorf("with a message, Renew = %v, %v, provided %d times; want an error that counts it", found, err, provided)
		}
		st := natstest.Stream(t, js, "fab_c_e_mail")
		if m, err := st.GetLastMsgForSubject(t.Context(), "m.a.b"); err != nil || string(m.Data) != "hello" {
			t.Errorf("the message is gone: %v", err)
		}
		// Its receiver comes up, and handles it while nothing new is taken.
		alive["a"] = true
		go func() {
			for i := 0; ; i++ {
				if _, err := js.Publish(t.Context(), "m.a.b", nil, jetstream.WithRetryAttempts(0)); err != nil {
					break
				}
				time.Sleep(10 * time.Millisecond)
			}
			st.Purge(t.Context())
		}()
		found, err = renew(10 * time.Second)
		if err != nil || provided != 1 {
			t.Errorf("Renew = %v, %v, provided %d times", found, err, provided)
		}
		_, infos := opened(t, s)
		for name, info := range infos {
			if HighNumbers(info) || info.Config.MaxBytes != testConfig().Bytes {
				t.Errorf("%s still begins at %d, with %d bytes", name, info.State.FirstSeq, info.Config.MaxBytes)
			}
		}
		if found, err := renew(time.Second); len(found) != 0 || err != nil {
			t.Errorf("once more, Renew = %v, %v, want nothing", found, err)
		}
	})
}
