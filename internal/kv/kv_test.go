package kv_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const (
	ttl    = 5 * time.Second
	stream = "KV_fab_test_production"
	feed   = "fab.test.production.kv"
)

func alone(context.Context) (bool, error)    { return true, nil }
func notAlone(context.Context) (bool, error) { return false, nil }

// connect returns a connection over a link of its own, closed at the end.
func connect(t *testing.T, s *natstest.Server) (*nats.Conn, *natstest.Link) {
	t.Helper()
	link := s.Link()
	return s.Connect(append(link.Options(), nats.ReconnectBufSize(-1))...), link
}

// newHandle returns a handle on the bucket of the tests.
func newHandle(t *testing.T, nc *nats.Conn, tune ...func(*kv.Config)) *kv.Bucket {
	cfg := kv.Config{
		Name: "fab_test_production", Feed: feed, Replicas: 1, Lease: ttl, Alone: alone,
		Logger: slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelDebug})),
	}
	for _, f := range tune {
		f(&cfg)
	}
	return kv.New(nc, cfg)
}

// opened returns an open bucket on a connection of its own.
func opened(t *testing.T, s *natstest.Server, tune ...func(*kv.Config)) (*kv.Bucket, *nats.Conn, *natstest.Link) {
	t.Helper()
	nc, link := connect(t, s)
	b := newHandle(t, nc, tune...)
	open(t, b)
	return b, nc, link
}

var within = natstest.Within

// api calls JetStream, past the package under test.
func api(t *testing.T, nc *nats.Conn, verb string, req any) map[string]any {
	t.Helper()
	data := natstest.Must(json.Marshal(req))(t)
	if req == nil {
		data = nil
	}
	m, err := nc.Request("$JS.API."+verb, data, 2*time.Second)
	if err != nil {
		t.Fatalf("%s: %v", verb, err)
	}
	var resp map[string]any
	if err := json.Unmarshal(m.Data, &resp); err != nil {
		t.Fatalf("%s: %v", verb, err)
	}
	return resp
}

func deleteBucket(t *testing.T, nc *nats.Conn) {
	t.Helper()
	if resp := api(t, nc, "STREAM.DELETE."+stream, nil); resp["error"] != nil {
		t.Fatalf("delete the bucket: %v", resp["error"])
	}
	time.Sleep(time.Millisecond) // the server removes the files in the background
}

func put(t *testing.T, b *kv.Bucket, key, value string, guard uint64) uint64 {
	t.Helper()
	return natstest.Must(b.Put(t.Context(), kv.Write{Key: key, Value: []byte(value), GuardRev: guard}))(t)
}

func get(t *testing.T, b *kv.Bucket, key string) kv.Entry {
	t.Helper()
	return natstest.Must(b.Get(t.Context(), key))(t)
}

func TestPutIsGuarded(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, _, _ := opened(t, s)
		one := put(t, b, "k", "one", 0)
		if _, err := b.Put(t.Context(), kv.Write{Key: "k", Value: []byte("x")}); !errors.Is(err, kv.ErrRefused) {
			t.Errorf("Put over a record under guard 0 = %v, want ErrRefused", err)
		}
		two := put(t, b, "k", "two", one)
		if two <= one {
			t.Errorf("revision %d after %d, want a higher one", two, one)
		}
		if _, err := b.Put(t.Context(), kv.Write{Key: "k", Value: []byte("x"), GuardRev: one}); !errors.Is(err, kv.ErrRefused) {
			t.Errorf("Put under an old revision = %v, want ErrRefused", err)
		}
		// Under another key's guard.
		if _, err := b.Put(t.Context(), kv.Write{Key: "j", Value: []byte("x"), GuardKey: "k", GuardRev: one}); !errors.Is(err, kv.ErrRefused) {
			t.Errorf("Put under another key's old revision = %v, want ErrRefused", err)
		}
		w := kv.Write{Key: "j", Value: []byte("y"), GuardKey: "k", GuardRev: two}
		if _, err := b.Put(t.Context(), w); err != nil {
			t.Errorf("Put under another key's revision = %v", err)
		}
		if _, err := b.Put(t.Context(), w); err != nil {
			t.Errorf("the same again = %v: the guard has not changed", err)
		}
		if e := get(t, b, "k"); string(e.Value) != "two" || e.Rev != two {
			t.Errorf("k = %q at %d, want two at %d", e.Value, e.Rev, two)
		}
		if e := get(t, b, "absent"); e.Value != nil || e.Rev != 0 {
			t.Errorf("an absent key reads as %q at %d", e.Value, e.Rev)
		}
	})
}

func TestTTLIsRoundedUp(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, _, _ := opened(t, s)
		putFor(t, b, "k", "x", 1500*time.Millisecond)
		time.Sleep(1900 * time.Millisecond) // the server truncates 1.5 s to 1 s
		if e := get(t, b, "k"); e.Value == nil {
			t.Error("a record with a TTL of 1.5 s is gone before 2 s")
		}
		time.Sleep(2 * time.Second)
		if e := get(t, b, "k"); e.Value != nil {
			t.Error("a record with a TTL of 1.5 s is there after 3.9 s")
		}
	})
}

func TestSettleResolvesALostAck(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, link := opened(t, s)
		b, _, _ := opened(t, s)
		rev := put(t, b, "k", "before", 0)
		type result struct {
			rev uint64
			err error
		}
		settle := func(value string) <-chan result {
			done := natstest.Go(func() result {
				rev, err := a.Settle(t.Context(), "k", rev, []byte(value), 0)
				return result{rev, err}
			})
			return done
		}

		// The write lands, its acknowledgement does not come.
		link.CutReplies()
		done := settle("mine")
		time.Sleep(2 * time.Second)
		landed := get(t, b, "k")
		if string(landed.Value) != "mine" {
			t.Fatalf("k = %q, want the write to have landed", landed.Value)
		}
		select {
		case r := <-done:
			t.Fatalf("Settle = %d, %v without an answer", r.rev, r.err)
		default:
		}
		link.Heal()
		if r := <-done; r.err != nil || r.rev != landed.Rev {
			t.Errorf("Settle = %d, %v, want %d: the record is ours", r.rev, r.err, landed.Rev)
		}

		// It lands, and another write follows before we can read: ours is not the
		// record any more.
		rev = landed.Rev
		link.CutReplies()
		done = settle("mine again")
		time.Sleep(1500 * time.Millisecond) // the first attempt's answer is given up
		put(t, b, "k", "other", get(t, b, "k").Rev)
		link.Heal()
		if r := <-done; !errors.Is(r.err, kv.ErrRefused) {
			t.Errorf("Settle = %d, %v, want ErrRefused: another write came after", r.rev, r.err)
		}

		// It does not land: another was first.
		link.Cut()
		done = settle("late")
		time.Sleep(500 * time.Millisecond)
		link.Heal()
		if r := <-done; !errors.Is(r.err, kv.ErrRefused) {
			t.Errorf("Settle under an old revision = %v, want ErrRefused", r.err)
		}
		if e := get(t, b, "k"); string(e.Value) != "other" {
			t.Errorf("k = %q, want other", e.Value)
		}
	})
}

func TestSettleEndsInDoubtWithItsContext(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, link := opened(t, s)
		link.Cut()
		if _, err := a.Settle(within(t, 3*time.Second), "k", 0, []byte("x"), 0); !errors.Is(err, kv.ErrUnknown) {
			t.Errorf("Settle on a cut link = %v, want ErrUnknown", err)
		}
		link.Heal() // what was held back is delivered now
		rev, err := a.Resettle(within(t, 10*time.Second), "k", 0, []byte("x"), 0)
		if err != nil {
			t.Fatalf("Resettle = %v: the same write is ours, whether or not it landed before", err)
		}
		if e := get(t, a, "k"); e.Rev != rev || string(e.Value) != "x" {
			t.Errorf("k = %q at %d, want x at %d", e.Value, e.Rev, rev)
		}
	})
}

func TestGuardZeroDoesNotCountInANewBucket(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, nc, _ := opened(t, s)
		old := put(t, a, "k", "x", 0)
		time.Sleep(time.Millisecond) // two creations at one instant look the same
		deleteBucket(t, nc)
		b, _, _ := opened(t, s)
		if _, err := a.Settle(within(t, 10*time.Second), "j", 0, []byte("y"), 0); !errors.Is(err, kv.ErrRefused) {
			t.Errorf("Settle under guard 0 in a recreated bucket = %v, want ErrRefused", err)
		}
		if rev := put(t, b, "k", "z", 0); rev <= old {
			t.Errorf("revision %d in the new bucket, %d in the lost one: it must grow", rev, old)
		}
		open(t, a)
		if _, err := a.Settle(within(t, 10*time.Second), "i", 0, []byte("y"), 0); err != nil {
			t.Errorf("Settle after Open = %v", err)
		}
	})
}

// Settle must not wait for a write without a reply if its bucket is gone and the handle has been reopened.
func TestSettleEndsWhenTheBucketWasRecreated(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, nc, _ := opened(t, s)
		rev := put(t, a, "k", "x", 0)
		deleteBucket(t, nc)
		done := natstest.Go(func() error {
			_, err := a.Settle(within(t, time.Minute), "k", rev, []byte("y"), 0)
			return err
		})
		time.Sleep(time.Second) // it is in doubt: nobody answers
		began := time.Now()
		open(t, a)
		if err := <-done; !errors.Is(err, kv.ErrRefused) {
			t.Errorf("Settle under a revision of the lost bucket = %v, want ErrRefused", err)
		}
		if took := time.Since(began); took > time.Second {
			t.Errorf("Settle returned %v after the new bucket was open", took)
		}
	})
}

// R1 answers the repetition of a write that landed with a refusal. If that cannot be
// resolved by reading, the outcome is unknown, not a refusal.
func TestRefusalInDoubtIsNoOutcome(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, nc, _ := opened(t, s)
		rev := put(t, a, "k", "x", 0)
		// From the second attempt on the answers come, but no read is answered:
		// somebody else takes the requests.
		b := newHandle(t, nc, func(c *kv.Config) { c.Domain = "blind" })
		first := true
		forward, _, _ := opened(t, s)
		natstest.Subscribe(t, nc, "$JS.blind.API.$KV.fab_test_production.k", func(m *nats.Msg) {
			go func() {
				if first {
					first = false
					forward.Put(t.Context(), kv.Write{Key: "k", Value: m.Data, GuardRev: rev}) // and no answer
					return
				}
				m.Respond([]byte(`{"error":{"code":400,"err_code":10071,"description":"wrong last sequence"}}`))
			}()
		})
		_, err := b.Settle(within(t, 5*time.Second), "k", rev, []byte("y"), 0)
		if !errors.Is(err, kv.ErrUnknown) || errors.Is(err, kv.ErrRefused) {
			t.Errorf("Settle = %v, want ErrUnknown only", err)
		}
	})
}

// A write that was in doubt, and is then stored under a revision that was given out before,
// shows that the bucket went back in time: it counts for nothing, though it is there.
func TestRepeatedWriteShowsARollback(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, nc, _ := opened(t, s)
		rev := put(t, a, "k", "x", 0)
		b := newHandle(t, nc, viaRelay)
		writes := 0
		s.RelayAPI(func(m *nats.Msg) (lost bool) {
			if !strings.Contains(m.Subject, "$KV.") {
				return false
			}
			if writes++; writes > 2 {
				m.Respond(fmt.Appendf(nil, `{"stream":"KV_fab_test_production","seq":%d}`, rev))
				m.Reply = "nobody.hears"
			}
			return writes == 2
		})
		open(t, b)
		put(t, b, "j", "x", 0)
		if got, err := b.Settle(within(t, 10*time.Second), "k", rev, []byte("y"), 0); !errors.Is(err, kv.ErrReplaced) {
			t.Errorf("Settle = %d, %v, want ErrReplaced", got, err)
		}
	})
}

func TestListAndGetWithoutABucket(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc, _ := connect(t, s)
		b := newHandle(t, nc)
		if _, err := b.Get(t.Context(), "k"); !errors.Is(err, kv.ErrNoBucket) {
			t.Errorf("Get = %v, want ErrNoBucket", err)
		}
		if _, err := b.List(t.Context(), "c.>"); !errors.Is(err, kv.ErrNoBucket) {
			t.Errorf("List = %v, want ErrNoBucket", err)
		}
	})
}

func TestListReadsEveryKey(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, nc, _ := opened(t, s)
		want := map[string]bool{}
		for i := range 200 {
			key := "s." + string(rune('a'+i%26)) + string(rune('a'+i/26))
			put(t, b, key, key, 0)
			want[key] = true
		}
		put(t, b, "c.x", "other", 0)
		// A person deletes one with the stock tools: it is absent from then on.
		natstest.Remove(t, nc, "$KV.fab_test_production.s.aa")
		delete(want, "s.aa")
		entries := natstest.Must(b.List(t.Context(), "s.*"))(t)
		for _, e := range entries {
			if !want[e.Key] || string(e.Value) != e.Key || e.Rev == 0 {
				t.Errorf("List has %s = %q at %d", e.Key, e.Value, e.Rev)
			}
			delete(want, e.Key)
		}
		if len(want) > 0 {
			t.Errorf("List left out %v", want)
		}
	})
}

// open opens b, and returns how long that took.
func open(t *testing.T, b *kv.Bucket) time.Duration {
	t.Helper()
	began := time.Now()
	natstest.Check(t, b.Open(within(t, time.Minute)))
	return time.Since(began)
}

// putFor writes a new key whose record expires.
func putFor(t *testing.T, b *kv.Bucket, key, value string, ttl time.Duration) {
	t.Helper()
	natstest.Must(b.Put(t.Context(), kv.Write{Key: key, Value: []byte(value), TTL: ttl}))(t)
}

func viaRelay(c *kv.Config) { c.Domain = natstest.RelayDomain }

// missesTheFeed gives a handle another feed, so that it misses every message.
func missesTheFeed(c *kv.Config) { c.Feed = "nowhere" }

// A value that the server's max_payload does not allow is refused at once: the server never sees it.
func TestValueAboveMaxPayload(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		s.Tune(func(o *server.Options) { o.MaxPayload = 16 << 10 })
		s.Restart()
		b, _, _ := opened(t, s)
		_, err := b.Settle(within(t, time.Minute), "k", 0, bytes.Repeat([]byte("x"), 20<<10), 0)
		if !errors.Is(err, nats.ErrMaxPayload) || errors.Is(err, kv.ErrUnknown) {
			t.Errorf("Settle = %v, want ErrMaxPayload, and a known outcome", err)
		}
	})
}

func TestSettleEndsWithTheBucket(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, nc, _ := opened(t, s)
		rev := put(t, b, "k", "1", 0)
		deleteBucket(t, nc)
		if _, err := b.Settle(within(t, time.Minute), "k", rev, []byte("2"), 0); !errors.Is(err, kv.ErrReplaced) || !errors.Is(err, kv.ErrRefused) {
			t.Errorf("Settle in a bucket that is lost = %v, want ErrReplaced and ErrRefused", err)
		}
	})
}
