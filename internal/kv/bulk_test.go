package kv_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const bulkPattern = "c.e.*"

func bulkKey(i int) string { return fmt.Sprint("c.e.name-", i) }

func writesPages(c *kv.Config) { c.PID = "writer" }

// writeKeys writes the keys from first up to end. A quarter are deleted, and a quarter have pages.
func writeKeys(t *testing.T, b *kv.Bucket, first, end int) {
	for i := first; i < end; i++ {
		old := natstest.Must(b.Get(t.Context(), bulkKey(i)))(t)
		w := kv.Write{Key: old.Key, Value: fmt.Append(nil, i, old.Rev), GuardRev: old.Rev}
		switch i % 4 {
		case 0:
			w.Absent = true
		case 1:
			w.Value = append(make([]byte, 5000), w.Value...)
		}
		natstest.Must(b.Put(t.Context(), w))(t)
	}
}

// wantRecords checks that got is what b reads key by key.
func wantRecords(t *testing.T, step string, got []kv.Entry, b *kv.Bucket) {
	t.Helper()
	want := natstest.Must(b.List(t.Context(), bulkPattern))(t)
	slices.SortFunc(want, func(a, b kv.Entry) int { return strings.Compare(a.Key, b.Key) })
	same := func(a, b kv.Entry) bool {
		return a.Key == b.Key && a.Rev == b.Rev && a.Stored.Equal(b.Stored) && a.Foreign == b.Foreign && bytes.Equal(a.Value, b.Value)
	}
	if !slices.EqualFunc(got, want, same) {
		t.Fatalf("%s: got %d records that differ from the %d in the bucket", step, len(got), len(want))
	}
}

// denyConsumers gives the clients of a server all permissions but those for consumers.
func denyConsumers(o *server.Options) {
	deny := &server.SubjectPermission{Deny: []string{"$JS.API.CONSUMER.>", "$JS.*.API.CONSUMER.>"}}
	o.Users = []*server.User{{Username: "u", Password: "p", Permissions: &server.Permissions{Publish: deny}}}
	o.NoAuthUser = "u"
}

// newObserver returns a handle that notices denials.
func newObserver(t *testing.T, nc *nats.Conn, domain string) *kv.Bucket {
	nc.SetErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
	return newHandle(t, nc, func(c *kv.Config) {
		c.Domain = domain
		c.Denied = func(subject string) error {
			if err := nc.LastError(); errors.Is(err, nats.ErrPermissionViolation) && strings.Contains(err.Error(), subject) {
				return &kv.PermissionError{Op: "publish", Subject: subject}
			}
			return nil
		}
	})
}

func TestBulkCache(t *testing.T) {
	natstest.Slow(t)
	for _, tt := range []struct {
		name       string
		leaf, bulk bool
		tune       func(*server.Options)
	}{
		{"direct", false, true, func(*server.Options) {}},
		{"limited pulls", false, true, func(o *server.Options) { o.JetStreamLimits.MaxRequestBatch = 100 }},
		{"denied", false, false, denyConsumers},
		{"leaf node", true, true, func(*server.Options) {}},
		{"denied at a leaf node", true, false, denyConsumers},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var hub, near *natstest.Server
			domain := ""
			if tt.leaf {
				hub, near = startHubAndLeaf(t, tt.tune)
				domain = "hub"
			} else {
				hub = natstest.Start(t, tt.tune)
				near = hub
			}
			writer, nc := newHandle(t, hub.Connect(), writesPages), near.Connect()
			observer := newObserver(t, nc, domain)
			open(t, writer)
			open(t, observer) // waits for the leaf node's link
			cache := observer.Bulk().NewCache(bulkPattern, nil)

			check := func(step string, maxInBulk, maxByKey uint64) {
				t.Helper()
				before := nc.Stats().OutMsgs
				wantRecords(t, step, natstest.Must(cache.List(t.Context()))(t), writer)
				if got := nc.Stats().OutMsgs - before; got > maxByKey || tt.bulk && got > maxInBulk {
					t.Errorf("%s: %d requests, want at most %d in bulk, and %d key by key", step, got, maxInBulk, maxByKey)
				}
			}
			writeKeys(t, writer, 0, 600)
			natstest.Request(t, hub.Connect(), "$KV.fab_test_production.c.e.foreign", []byte("x"))
			check("first read", 20, 1000)
			check("no change", 2, 2)
			writeKeys(t, writer, 598, 602)
			check("few changes", 7, 7)
			writeKeys(t, writer, 500, 700)
			check("many changes", 25, 350)

			var some []string
			for i := range 100 {
				some = append(some, bulkKey(4*i+2))
			}
			before := nc.Stats().OutMsgs
			selected := natstest.Must(observer.Bulk().NewCache(bulkPattern, nil).Select(t.Context(), some))(t)
			if requests := nc.Stats().OutMsgs - before; len(selected) != 100 || requests > 101 {
				t.Errorf("Select read %d records with %d requests, want 100 with at most 101", len(selected), requests)
			}
			for i, e := range natstest.Must(observer.Bulk().Get(t.Context(), append(some, "c.e.absent"), bulkPattern))(t) {
				if exists := i < len(some); exists != (e.Value != nil) || exists && e.Key != some[i] {
					t.Errorf("BulkGet: entry %d is %s with %q", i, e.Key, e.Value)
				}
			}
			natstest.Eventually(t, "the consumers are deleted", func() bool {
				info, _, err := writer.Inspect(t.Context())
				return err == nil && info.State.Consumers == 0
			})

			deleteBucket(t, hub.Connect())
			writer = newHandle(t, hub.Connect(), writesPages)
			open(t, writer)
			writeKeys(t, writer, 1000, 1200)
			check("a new bucket", 20, 350)
		})
	}
}

func TestBulkCacheDropsExpiredRecords(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, _, _ := opened(t, s)
		cache := b.Bulk().NewCache(bulkPattern, nil)
		natstest.Must(b.Put(t.Context(), kv.Write{Key: "c.e.brief", Value: []byte("x"), TTL: time.Second}))(t)
		natstest.Must(cache.List(t.Context()))(t)

		time.Sleep(3 * time.Second)
		put(t, b, "c.e.other", "x", 0) // so that the number of keys is the same
		wantRecords(t, "after the expiry", natstest.Must(cache.List(t.Context()))(t), b)
	})
}

// A scrape has a fixed timeout. If one is too short for all records, a later one must succeed.
func TestBulkCacheContinuesAfterATimeout(t *testing.T) {
	natstest.Gate(t)
	for name, tune := range map[string]func(*server.Options){"in bulk": func(*server.Options) {}, "key by key": denyConsumers} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			s.Tune(tune)
			s.Restart()
			writer, _, _ := opened(t, s)
			for i := range 3000 {
				put(t, writer, bulkKey(i), strings.Repeat("x", 1000), 0)
			}
			link := s.Link()
			link.Rate(2 << 20)
			cache := newObserver(t, s.Connect(nats.InProcessServer(link)), "").Bulk().NewCache(bulkPattern, nil)

			for call := range 10 {
				got, err := cache.List(within(t, 700*time.Millisecond))
				if err == nil && call == 0 {
					t.Fatal("the first call did not time out")
				}
				if err == nil {
					wantRecords(t, "the last call", got, writer)
					return
				}
				time.Sleep(5 * time.Second)
			}
			t.Error("all calls timed out")
		})
	}
}

func TestBulkListWithoutRoomForAConsumer(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.RelayAPI(func(m *nats.Msg) bool {
			create := strings.Contains(m.Subject, "CONSUMER.CREATE")
			if create {
				m.Respond([]byte(`{"error":{"code":400,"err_code":10026,"description":"maximum consumers limit reached"}}`))
			}
			return create
		})
		b, _, _ := opened(t, s, func(c *kv.Config) { c.Domain = natstest.RelayDomain })
		writeKeys(t, b, 0, 70)
		wantRecords(t, "BulkList", natstest.Must(b.Bulk().List(t.Context(), bulkPattern))(t), b)
	})
}

// A cluster may place the consumer on a server that has just frozen, and then never replies.
func TestBulkListGivesUpOnItsConsumerEarly(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.RelayAPI(func(m *nats.Msg) bool { return strings.Contains(m.Subject, "CONSUMER.CREATE") })
		b, _, _ := opened(t, s, func(c *kv.Config) { c.Domain = natstest.RelayDomain })
		writeKeys(t, b, 0, 70)

		began := time.Now()
		got := natstest.Must(b.Bulk().List(t.Context(), bulkPattern))(t)
		if took := time.Since(began); took > 600*time.Millisecond {
			t.Errorf("BulkList took %v, want about 500 ms", took)
		}
		wantRecords(t, "BulkList", got, b)
	})
}

func TestBulkListOverASlowLink(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		writer, _, _ := opened(t, s)
		writeKeys(t, writer, 0, 70)
		link := s.Link()
		link.Delay(700 * time.Millisecond)
		nc := s.Connect(nats.InProcessServer(link))

		got := natstest.Must(newHandle(t, nc).Bulk().List(t.Context(), bulkPattern))(t)
		if requests := nc.Stats().OutMsgs; requests > 10 {
			t.Errorf("%d requests, want the few of a bulk read", requests)
		}
		wantRecords(t, "BulkList", got, writer)
	})
}
