package backup

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// saveAround makes a backup of a stream, and calls change after the stream's first pass. The backup
// continues after a pause.
func (s *site) saveAround(stream string, pause time.Duration, change func()) []byte {
	s.t.Helper()
	var read, changed bool
	src := s.source(stream)
	src.Client = s.relayed(func(endpoint string, _ *nats.Msg) bool {
		read = read || strings.HasPrefix(endpoint, "CONSUMER.DELETE."+stream)
		if read && !changed && strings.HasPrefix(endpoint, "STREAM.INFO") {
			changed = true
			change()
			time.Sleep(pause)
		}
		return false
	})
	file := s.save(src)
	if !changed {
		s.t.Fatal("the change was not made during the backup")
	}
	return file
}

func (s *site) dataOf(stream string) (list []string) {
	for _, m := range s.messages(stream, 0) {
		list = append(list, string(m.Data))
	}
	return list
}

func TestKeyDeletedDuringBackupStaysDeleted(t *testing.T) {
	natstest.Medium(t)
	const ttl = time.Second
	for _, tt := range []struct {
		name    string
		history uint8
		pause   time.Duration
	}{
		{name: "the marker expires before the restore", history: 1},
		{name: "the marker of a key with a history expires before the restore", history: 5},
		{name: "the marker expires before it is copied", history: 1, pause: 2 * ttl},
		{name: "the marker of a key with a history expires before it is copied", history: 5, pause: 2 * ttl},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withFabric(t, func(t *testing.T, s *site) {
				bucket := natstest.Must(s.js.CreateKeyValue(s.ctx(), jetstream.KeyValueConfig{Bucket: "carts", History: tt.history, LimitMarkerTTL: ttl}))(t)
				for _, key := range []string{"first", "kept", "middle", "changed", "last"} {
					natstest.Must(bucket.PutString(s.ctx(), key, "old"))(t)
				}
				file := s.saveAround("KV_carts", tt.pause, func() {
					for _, key := range []string{"first", "middle", "last"} {
						bucket.Purge(t.Context(), key, jetstream.PurgeTTL(ttl))
					}
					bucket.PutString(t.Context(), "changed", "new")
				})
				time.Sleep(time.Minute)

				s.loseAndRestore(file)

				for key, want := range map[string]string{"first": "", "kept": "old", "middle": "", "changed": "new", "last": ""} {
					got := ""
					if entry, err := bucket.Get(s.ctx(), key); err == nil {
						got = string(entry.Value())
					} else if !errors.Is(err, jetstream.ErrKeyNotFound) {
						t.Fatal(err)
					}
					if got != want {
						t.Errorf("key %s is restored as %q, want %q", key, got, want)
					}
				}
			})
		})
	}
}

func TestMessagesReplacedDuringBackupAreNotRestored(t *testing.T) {
	natstest.Medium(t)
	expiring := nats.Header{"Nats-TTL": {"10s"}}
	for _, tt := range []struct {
		name   string
		config jetstream.StreamConfig
		before []nats.Header // of the messages "old" on S.a, which follow "other" on S.b
		during []nats.Header // of the messages "new" on S.a
		want   []string
	}{
		{
			name: "a rollup of the subject", config: jetstream.StreamConfig{AllowRollup: true},
			before: []nats.Header{nil, nil}, during: []nats.Header{{"Nats-Rollup": {"SUB"}}}, want: []string{"other", "new"},
		}, {
			name: "a rollup of the stream", config: jetstream.StreamConfig{AllowRollup: true},
			before: []nats.Header{nil}, during: []nats.Header{{"Nats-Rollup": {"all"}}, nil}, want: []string{"new", "new"},
		}, {
			name: "a rollup that has expired", config: jetstream.StreamConfig{AllowRollup: true, AllowMsgTTL: true},
			before: []nats.Header{nil}, during: []nats.Header{{"Nats-Rollup": {"sub"}, "Nats-TTL": {"10s"}}}, want: []string{"other"},
		}, {
			name: "the limit of the subject, by messages that have expired", config: jetstream.StreamConfig{MaxMsgsPerSubject: 2, AllowMsgTTL: true},
			before: []nats.Header{nil}, during: []nats.Header{expiring, expiring}, want: []string{"other"},
		}, {
			name: "nothing, below the limit", config: jetstream.StreamConfig{MaxMsgsPerSubject: 2, AllowMsgTTL: true},
			before: []nats.Header{nil}, during: []nats.Header{expiring}, want: []string{"other", "old"},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withFabric(t, func(t *testing.T, s *site) {
				tt.config.Name = "S"
				s.create(tt.config, 0)
				s.publish("S.b", "other", nil)
				for _, header := range tt.before {
					s.publish("S.a", "old", header)
				}
				file := s.saveAround("S", 0, func() {
					for _, header := range tt.during {
						s.publish("S.a", "new", header)
					}
				})
				time.Sleep(time.Minute)

				s.loseAndRestore(file)

				if got := s.dataOf("S"); !slices.Equal(got, tt.want) {
					t.Errorf("the stream is restored as %q, want %q", got, tt.want)
				}
			})
		})
	}
}

// The check finds a value missing whose replacement is not copied yet. The key must not vanish.
func TestValueReplacedDuringTheCheckIsRestored(t *testing.T) {
	natstest.Medium(t)
	withFabric(t, func(t *testing.T, s *site) {
		s.create(jetstream.StreamConfig{Name: "S", MaxMsgsPerSubject: 1, AllowMsgTTL: true}, 0)
		s.publish("S.a", "a1", nil)
		makeGap := func() {
			s.publish("S.b", "b1", nil)
			s.publish("S.b", "b2", nil)
		}
		var checked bool
		src := s.source("S")
		consumers := 0
		src.Client = s.relayed(func(endpoint string, m *nats.Msg) bool {
			if strings.HasPrefix(endpoint, "CONSUMER.DELETE.S") {
				consumers++
				if consumers == 1 {
					makeGap()
				}
			}
			if strings.HasPrefix(endpoint, "CONSUMER.CREATE.S") && strings.Contains(string(m.Data), "headers_only") {
				checked = true
				s.publish("S.a", "a2", nil)
			}
			return false
		})

		s.loseAndRestore(s.save(src))

		if !checked {
			t.Error("the backup has not checked for removals")
		}
		if got, want := s.dataOf("S"), []string{"b2", "a2"}; !slices.Equal(got, want) {
			t.Errorf("the stream is restored as %q, want %q", got, want)
		}
	})
}

// A check that takes long must not itself miss a marker.
func TestKeyDeletedDuringALongCheckStaysDeleted(t *testing.T) {
	natstest.Medium(t)
	withFabric(t, func(t *testing.T, s *site) {
		// Without consumers, each message takes a request, which the test can slow down.
		stream := s.create(jetstream.StreamConfig{Name: "S", MaxMsgsPerSubject: 1, AllowMsgTTL: true, MaxConsumers: 1}, 0)
		natstest.Must(stream.CreateConsumer(s.ctx(), jetstream.ConsumerConfig{Durable: "only"}))(t)
		for i := range 60 {
			s.publish(fmt.Sprint("S.", i), fmt.Sprint(i), nil)
		}
		var madeGap, checking bool
		var requests int
		src := s.source("S")
		src.Client = s.relayed(func(endpoint string, m *nats.Msg) bool {
			checking = checking || strings.Contains(string(m.Data), "headers_only")
			switch {
			case endpoint != "STREAM.MSG.GET.S":
			case !madeGap:
				madeGap = true
				s.publish("S.busy", "", nil)
				s.publish("S.busy", "", nil)
			case checking:
				requests++
				if requests == 2 { // the check has passed this key
					s.publish("S.0", "marker", nats.Header{"Nats-TTL": {"20s"}})
				}
				time.Sleep(500 * time.Millisecond)
			}
			return false
		})

		file := s.save(src)
		time.Sleep(time.Minute)
		s.loseAndRestore(file)

		if got := s.dataOf("S"); requests < 50 || slices.Contains(got, "0") || len(got) != 60 {
			t.Errorf("after a check of %d requests, the stream is restored as %q, want all but the first key", requests, got)
		}
	})
}

// Whatever is decoded is in order, and survives another encoding.
func FuzzSeqSet(f *testing.F) {
	f.Add(seqSet{{first: 1, last: 1}, {first: 300, last: 1 << 60}}.encode())
	f.Add([]byte{1})
	f.Add([]byte{0, 0})
	f.Add(seqSet{{first: 1, last: 1 << 63}}.encode())
	f.Fuzz(func(t *testing.T, data []byte) {
		set, err := decodeSeqSet(data)
		if err != nil {
			return
		}
		for i, r := range set {
			if r.first == 0 || r.last < r.first || i > 0 && r.first <= set[i-1].last || !set.overlaps(r) {
				t.Fatalf("%x is decoded as %v", data, set)
			}
		}
		if again, err := decodeSeqSet(set.encode()); err != nil || !slices.Equal(again, set) {
			t.Errorf("%v comes back as %v, %v", set, again, err)
		}
	})
}
