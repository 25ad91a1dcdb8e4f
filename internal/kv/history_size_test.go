package kv_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const historyStream = "fab_test_production_history"

// Other programs create streams at any moment, and a process can be killed between two requests.
func TestHistoryNeverReservesMoreThanItKeeps(t *testing.T) {
	for _, tt := range []struct {
		name        string
		store, want int64
	}{
		{"ample storage", 4 << 30, kv.HistoryBytes},
		{"enough storage", 1 << 30, kv.HistoryBytes},
		{"small server", 460 << 20, 1 << 20},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			s.Tune(func(o *server.Options) { o.JetStreamMaxStore = tt.store })
			s.Restart()
			js := natstest.JetStream(t, s.Connect())
			reserved := func() int64 {
				stream, err := js.Stream(t.Context(), historyStream)
				if err != nil {
					return 0
				}
				return stream.CachedInfo().Config.MaxBytes
			}
			s.RelayAPI(func(m *nats.Msg) bool {
				if got := reserved(); got > tt.want {
					t.Errorf("before %s, %d MiB are reserved, want at most %d", m.Subject, got>>20, tt.want>>20)
				}
				return false
			})
			b, _, _ := opened(t, s, func(c *kv.Config) { c.Domain = natstest.RelayDomain })

			natstest.Check(t, b.History().Ensure(t.Context(), 0))

			if got := reserved(); got != tt.want {
				t.Errorf("the history has %d MiB, want %d", got>>20, tt.want>>20)
			}
		})
	}
}

// For an account without tiers, nats-server 2.14.11 and 2.15.4 report the reservations of all
// replicas, and earlier releases those of one. The test triples the figure of a single server.
func TestHistorySizeInAnAccountWithReservations(t *testing.T) {
	natstest.Medium(t)
	for _, tt := range []struct {
		name, limits           string
		reserved, factor, want int64
	}{
		{name: "roomy", limits: "max_file: 2G", reserved: 800 << 20, factor: 1, want: kv.HistoryBytes},
		{name: "roomy, all replicas reported", limits: "max_file: 2G", reserved: 800 << 20, factor: 3, want: kv.HistoryBytes},
		{name: "crowded", limits: "max_file: 1G", reserved: 800 << 20, factor: 1, want: 1 << 20},
		{name: "crowded, all replicas reported", limits: "max_file: 1G", reserved: 800 << 20, factor: 3, want: 1 << 20},
		{name: "crowded, small streams", limits: "max_file: 600MB, disk_max_stream_bytes: 200MB", reserved: 200 << 20, factor: 1, want: 1 << 20},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := natstest.Start(t, withAccount(t, "max_mem: 64M, "+tt.limits), func(o *server.Options) {
				o.JetStreamMaxStore = 8 << 30
				o.NoAuthUser = "a"
			})
			nc := s.Connect()
			js := natstest.JetStream(t, nc)
			natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "ORDERS", MaxBytes: tt.reserved})
			account := natstest.Must(js.AccountInfo(t.Context()))(t)
			account.ReservedStore *= uint64(tt.factor)
			report := natstest.Must(json.Marshal(account))(t)
			s.RelayAPI(func(m *nats.Msg) bool {
				return strings.HasSuffix(m.Subject, ".API.INFO") && m.Respond(report) == nil
			})
			b := newHandle(t, nc, func(c *kv.Config) { c.Domain = natstest.RelayDomain })
			open(t, b)

			natstest.Check(t, b.History().Ensure(t.Context(), 0))

			if got := natstest.Must(b.History().Inspect(t.Context()))(t).Config.MaxBytes; got != tt.want {
				t.Errorf("the history has %d MiB, want %d", got>>20, tt.want>>20)
			}
		})
	}
}

// The test of the storage reserves nothing, so fabrics that are created together all pass it.
func TestHistoriesCreatedTogetherLeaveSpace(t *testing.T) {
	natstest.Medium(t)
	const fabrics, store = 24, 1 << 30
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.Tune(func(o *server.Options) { o.JetStreamMaxStore = store })
		s.Restart()
		link := s.Link()
		link.Delay(10 * time.Millisecond) // so all tests arrive before the first update
		var buckets []*kv.Bucket
		for i := range fabrics {
			b := newHandle(t, s.Connect(link.Options()...), func(c *kv.Config) {
				c.Name = fmt.Sprint("fab_test", i, "_production")
				c.Feed = fmt.Sprint(feed, i)
			})
			open(t, b)
			buckets = append(buckets, b)
		}

		var creators sync.WaitGroup
		for _, b := range buckets {
			creators.Go(func() {
				if err := b.History().Ensure(t.Context(), 0); err != nil {
					t.Error(err)
				}
			})
		}
		creators.Wait()

		free := int64(store)
		for _, b := range buckets {
			free -= natstest.Must(b.History().Inspect(t.Context()))(t).Config.MaxBytes
		}
		if want := int64(256 << 20); free < want {
			t.Errorf("%d MiB are free, want at least %d", free>>20, want>>20)
		}
	})
}

// This needs real time: after an update, the server expires messages by a clock that is not faked.
func TestHistoryKeepsRecordingWhileItGrows(t *testing.T) {
	t.Parallel()
	s := natstest.Start(t)
	b, nc, _ := opened(t, s)
	inspect := func() *jetstream.StreamInfo { return natstest.Must(b.History().Inspect(t.Context()))(t) }
	natstest.Check(t, b.History().Ensure(t.Context(), 1<<20))
	natstest.Eventually(t, "the first record", func() bool { return inspect().State.Msgs == 1 })
	deletions := natstest.Must(nc.SubscribeSync("$JS.API.CONSUMER.DELETE.>"))(t)

	natstest.Check(t, b.History().Ensure(t.Context(), 0))

	if got := inspect(); got.State.Msgs != 1 || got.Config.MaxBytes != kv.HistoryBytes {
		t.Errorf("%d records in %d bytes, want 1 in %d", got.State.Msgs, got.Config.MaxBytes, kv.HistoryBytes)
	}
	if n, _, _ := deletions.Pending(); n > 0 {
		t.Error("the consumer of the source was deleted")
	}
}

func TestHistoryGetsItsSizeFromASlowServer(t *testing.T) {
	for name, tt := range map[string]struct{ roundTrip, busy, attempt time.Duration }{
		"distant": {roundTrip: 300 * time.Millisecond, attempt: 3 * time.Second},
		"busy":    {busy: 10 * time.Second, attempt: time.Minute},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			link := s.Link()
			link.Delay(tt.roundTrip)
			b := newHandle(t, s.Connect(link.Options()...))
			open(t, b)
			time.AfterFunc(tt.busy, s.Intercept("$JS.API.STREAM.UPDATE.>", func([]byte) []byte { return nil }))

			for range 5 {
				if b.History().Ensure(within(t, tt.attempt), 0) == nil {
					break
				}
			}
			got := natstest.Must(b.History().Inspect(t.Context()))(t).Config
			if len(got.Sources) != 1 || got.MaxBytes != kv.HistoryBytes {
				t.Errorf("%d sources and %d bytes, want 1 and %d", len(got.Sources), got.MaxBytes, kv.HistoryBytes)
			}
		})
	}
}

// Release 0.6.0 tested the server by reserving 512 MiB, which stayed if its process was killed.
func TestReservationOfAnEarlierRelease(t *testing.T) {
	for name, repair := range map[string]func(*testing.T, *kv.Bucket) error{
		"Ensure": func(t *testing.T, b *kv.Bucket) error { return b.History().Ensure(t.Context(), 0) },
		"Repair": func(t *testing.T, b *kv.Bucket) error {
			_, err := b.History().Repair(t.Context(), 0, false)
			return err
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			b, nc, _ := opened(t, s)
			left := jetstream.StreamConfig{Name: historyStream, Subjects: []string{feed + "._"}, MaxBytes: 512 << 20}
			natstest.CreateStream(t, natstest.JetStream(t, nc), left)

			// Several such fabrics could reserve more than the server has. It then refuses every update.
			stopRefusing := s.Intercept("$JS.API.STREAM.UPDATE."+historyStream, func([]byte) []byte {
				return []byte(`{"error":{"code":500,"err_code":10047,"description":"insufficient storage resources available"}}`)
			})
			if err, want := repair(t, b), "nats stream rm "+historyStream; err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("on an overcommitted server: %v, want an error with %q", err, want)
			}
			stopRefusing()

			natstest.Check(t, repair(t, b))
			time.Sleep(time.Second)
			cfg := natstest.Must(b.History().Inspect(t.Context()))(t).Config
			if len(cfg.Sources) != 1 || cfg.MaxBytes != kv.HistoryBytes {
				t.Errorf("the history has %d sources and %d MiB, want one and 64", len(cfg.Sources), cfg.MaxBytes>>20)
			}
		})
	}
}
