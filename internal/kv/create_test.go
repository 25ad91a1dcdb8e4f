package kv_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// withAccount has the server keep an account with these limits of JetStream.
func withAccount(t *testing.T, limits string) func(*server.Options) {
	return func(o *server.Options) {
		file := filepath.Join(t.TempDir(), "conf")
		text := "accounts { A { users [{user: a, password: a}], jetstream { " + limits + " } } }"
		natstest.Check(t, os.WriteFile(file, []byte(text), 0o600))
		natstest.Check(t, o.ProcessConfigFile(file))
	}
}

// The bucket is made with a size where the account wants one, and as large as it may be.
func TestCreateInAccount(t *testing.T) {
	for limits, want := range map[string]int64{
		"max_mem: 64M, max_file: 256M":                                                           -1,
		"max_mem: 64M, max_file: 256M, max_bytes_required: true":                                 64 << 20,
		"max_mem: 64M, max_file: 20M, max_bytes_required: true":                                  16 << 20,
		"max_mem: 64M, max_file: 256M, max_bytes_required: true, disk_max_stream_bytes: 8388608": 8 << 20,
	} {
		s := natstest.Start(t, withAccount(t, limits))
		b := newHandle(t, s.Connect(nats.UserInfo("a", "a")), autoReplicas)
		if err := b.Open(within(t, 10*time.Second)); err != nil {
			t.Errorf("%s: %v", limits, err)
			continue
		}
		info, _, err := b.Inspect(within(t, 20*time.Second))
		if err != nil || info.Config.MaxBytes != want {
			t.Errorf("%s: the bucket may have %d bytes (%v), want %d", limits, info.Config.MaxBytes, err, want)
		}
	}
}

// A limit that no waiting changes is an error at once, and is named.
func TestCreateRefused(t *testing.T) {
	natstest.Gate(t)
	for limits, want := range map[string]string{
		"max_mem: 64M, max_file: 0": "max_file",
		"max_mem: 64M, max_file: 64M, max_bytes_required: true, disk_max_stream_bytes: 1000": "max_stream_bytes",
	} {
		s := natstest.Start(t, withAccount(t, limits))
		b := newHandle(t, s.Connect(nats.UserInfo("a", "a")), autoReplicas)
		began := time.Now()
		err := b.Open(within(t, 20*time.Second))
		if _, ok := errors.AsType[*kv.RefusedError](err); !ok || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want an error that names %s", limits, err, want)
		}
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("%s: it took %v", limits, took)
		}
	}
}

// If the server cannot write to its disk, Open tries again, and says why it has no bucket.
func TestCreateWithoutADisk(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		streams := filepath.Join(s.StoreDir(), "jetstream", server.DEFAULT_GLOBAL_ACCOUNT, "streams")
		natstest.Check(t, errors.Join(os.RemoveAll(streams), os.WriteFile(streams, nil, 0o600)))
		link := s.Link()
		link.Delay(20 * time.Millisecond)
		nc := s.Connect(link.Options()...)

		// The context ends during attempts and between them.
		for timeout := 200 * time.Millisecond; timeout < 600*time.Millisecond; timeout += 15 * time.Millisecond {
			err := newHandle(t, nc, autoReplicas).Open(within(t, timeout))
			if !errors.Is(err, kv.ErrUnwritable) {
				t.Errorf("Open within %v = %v", timeout, err)
			}
		}
	})
}

// A server by itself that has the name of a cluster keeps one copy.
func TestCreateWithClusterName(t *testing.T) {
	s := natstest.Start(t, func(o *server.Options) { o.Cluster.Name = "one" })
	nc := s.Connect()
	if nc.ConnectedClusterName() == "" {
		t.Error("the server has no cluster's name: this test shows nothing")
	}
	natstest.Check(t, newHandle(t, nc, autoReplicas).Open(within(t, 10*time.Second)))
}

// autoReplicas leaves the number of copies to the bucket.
func autoReplicas(c *kv.Config) { c.Replicas = 0 }

// The answer to the request that makes the bucket is lost, or comes too late, as on a busy cluster. The process
// still knows that it has made the bucket: it opens the bucket at once, and has the history made.
func TestCreatedWithoutAnAnswer(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc, _ := connect(t, s)
		b := newHandle(t, nc, viaRelay)
		made := 0
		b.OnCreated(func() { made++ })
		s.RelayAPI(func(m *nats.Msg) bool {
			if strings.Contains(m.Subject, "CREATE") {
				m.Reply = "nobody.hears"
			}
			return false
		})
		if took := open(t, b); took > 2*time.Second || made != 1 {
			t.Errorf("open after %v, made %d times; want less than 2s, and once", took, made)
		}
	})
}

// A slow cluster executes the first request only when the process has sent two more.
func TestCreatedByAnEarlierAttempt(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc, _ := connect(t, s)
		b := newHandle(t, nc, viaRelay)
		made := 0
		b.OnCreated(func() { made++ })
		var requests [][]byte
		s.RelayAPI(func(m *nats.Msg) bool {
			if !strings.Contains(m.Subject, "CREATE") {
				return false
			}
			requests = append(requests, m.Data)
			m.Data, m.Reply = requests[0], "nobody.hears"
			return len(requests) < 3
		})

		open(t, b)
		if made != 1 {
			t.Errorf("OnCreated was called %d times, want once", made)
		}
	})
}

// An account that may have streams with one copy only gets a bucket with one, on a server by itself and
// on a cluster that could keep three. If it may have none that the servers can keep, the error says so.
func TestCreateInTiers(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	room := jwt.JetStreamLimits{MemoryStorage: -1, DiskStorage: 256 << 20, Streams: -1, Consumer: -1}
	for _, tt := range []struct {
		servers int
		tier    string
		want    int // copies; 0: refused
	}{{1, "R1", 1}, {3, "R1", 1}, {3, "R3", 3}, {1, "R3", 0}} {
		t.Run(fmt.Sprint(tt.tier, " on ", tt.servers), func(t *testing.T) {
			t.Parallel()
			at, user := natstest.Hosted(t, tt.servers, jwt.JetStreamTieredLimits{tt.tier: room})
			b := newHandle(t, natstest.Dial(t, at, user), autoReplicas)
			err := b.Open(within(t, 30*time.Second))
			if tt.want == 0 {
				if _, ok := errors.AsType[*kv.RefusedError](err); !ok || !strings.Contains(err.Error(), "tiers") {
					t.Errorf("Open = %v, want an error that names the tiers", err)
				}
				return
			}
			natstest.Check(t, err)
			info, _, err := b.Inspect(within(t, 30*time.Second))
			if err != nil || info.Config.Replicas != tt.want {
				t.Errorf("%d copies, want %d, %v", info.Config.Replicas, tt.want, err)
			}
		})
	}
}

// The history leaves two streams to durable messages, and takes the size that the tier allows.
func TestHistoryInTiers(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		streams int64
		mail    bool  // its streams exist
		want    int64 // bytes; 0: no history
	}{{3, false, 0}, {4, false, 8 << 20}, {4, true, 8 << 20}} {
		at, user := natstest.Hosted(t, 1, jwt.JetStreamTieredLimits{"R1": {DiskStorage: 1 << 30, DiskMaxStreamBytes: 8 << 20, Streams: tt.streams, Consumer: -1}})
		nc := natstest.Dial(t, at, user)
		b := newHandle(t, nc, autoReplicas)
		open(t, b)
		if tt.mail {
			for _, name := range kv.Streams(strings.TrimPrefix(stream, "KV_"))[1:3] {
				api(t, nc, "STREAM.CREATE."+name, jetstream.StreamConfig{Name: name})
			}
		}
		err, got := b.History().Ensure(t.Context(), 0), int64(0)
		if info, err := b.History().Inspect(t.Context()); err == nil {
			got = info.Config.MaxBytes
		}
		if got != tt.want || (err != nil) != (tt.want == 0) {
			t.Errorf("%+v: the history has %d bytes, %v", tt, got, err)
		}
	}
}

// JetStream checks the storage for three replicas before it notices that it is a single server.
func TestCreateOnASmallSingleServer(t *testing.T) {
	natstest.RunBubble(t, "full", func(t *testing.T, s *natstest.Server) {
		nc := s.Connect()
		natstest.CreateStream(t, natstest.JetStream(t, nc), jetstream.StreamConfig{Name: "ALL", MaxBytes: 1 << 30})
		err := newHandle(t, nc, autoReplicas).Open(within(t, time.Minute))
		if err == nil || !strings.Contains(err.Error(), "too little storage") || strings.Contains(err.Error(), "replicas") {
			t.Errorf("Open = %v, want an error about storage and not about replicas", err)
		}
	})
	t.Run("storage for one replica", func(t *testing.T) {
		nc := natstest.Start(t, withAccount(t, "max_mem: 64M, max_file: 200M")).Connect(nats.UserInfo("a", "a"))
		half := func(c *kv.Config) { c.Bytes = 100 << 20 }
		natstest.Check(t, newHandle(t, nc, autoReplicas, half).Open(within(t, time.Minute)))
	})
}
