package embedded

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// An editedStore has the stream S with one message and the consumer C. Both have been edited.
type editedStore struct {
	cfg              Config
	stream, consumer storedConfig
	oldSums          map[storedConfig][]byte // from before the edit
}

func newEditedStore(t *testing.T, encryptionKey string) *editedStore {
	t.Helper()
	e := &editedStore{cfg: Config{Addr: None, StoreDir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)}}
	e.cfg.Options = func(o *server.Options) {
		o.JetStreamKey = encryptionKey
		o.SyncAlways = false
	}
	e.stream = storedStream{server.DEFAULT_GLOBAL_ACCOUNT, "S"}.config(e.cfg.StoreDir)

	e.serve(t, func(ctx context.Context, js jetstream.JetStream) {
		s := natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "S"})
		natstest.Must(js.Publish(ctx, "S", []byte("acknowledged")))(t)
		natstest.Must(s.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "C"}))(t)
		e.consumer = natstest.Must(e.stream.consumers())(t)[0]
		e.oldSums = map[storedConfig][]byte{e.stream: readFile(t, e.stream.sumPath()), e.consumer: readFile(t, e.consumer.sumPath())}

		natstest.UpdateStream(t, js, jetstream.StreamConfig{Name: "S", Description: "edited"})
		natstest.Must(s.UpdateConsumer(ctx, jetstream.ConsumerConfig{Durable: "C", Description: "edited"}))(t)
	})
	return e
}

// serve runs a server on the store while f runs, and returns its warnings.
func (e *editedStore) serve(t *testing.T, f func(context.Context, jetstream.JetStream)) (warnings string) {
	t.Helper()
	var mu sync.Mutex
	cfg := e.cfg
	cfg.Logger = natstest.OnLog(func(r slog.Record) {
		mu.Lock()
		defer mu.Unlock()
		if r.Level >= slog.LevelWarn {
			warnings += r.Message + "\n"
		}
	})

	ctx := natstest.Within(t, time.Minute)
	s := natstest.Must(Start(ctx, cfg))(t)
	defer func() { natstest.Check(t, s.Shutdown(ctx)) }()
	nc := natstest.Dial(t, "", nats.InProcessServer(s))
	defer nc.Close()
	f(ctx, natstest.JetStream(t, nc))

	mu.Lock()
	defer mu.Unlock()
	return warnings
}

// restoreOldSum puts back the checksum from before the edit, with a time relative to that of c.
func (e *editedStore) restoreOldSum(t *testing.T, c storedConfig, offset time.Duration) {
	t.Helper()
	writeFileAt(t, c.sumPath(), e.oldSums[c], natstest.Must(os.Stat(c.path()))(t).ModTime().Add(offset))
}

func readFile(t *testing.T, path string) []byte {
	t.Helper()
	return natstest.Must(os.ReadFile(path))(t)
}

func writeFileAt(t *testing.T, path string, data []byte, modified time.Time) {
	t.Helper()
	natstest.Check(t, os.WriteFile(path, data, 0o600))
	natstest.Check(t, os.Chtimes(path, modified, modified))
}

func needsRepairingVersion(t *testing.T) {
	t.Helper()
	if server.VERSION != nonAtomicConfigVersion {
		t.Skip("this nats-server writes configurations atomically")
	}
}

func TestInterruptedConfigWrite(t *testing.T) {
	needsRepairingVersion(t)
	interruptions := map[string]func(*testing.T, *editedStore, storedConfig){
		"creation":    func(t *testing.T, _ *editedStore, c storedConfig) { natstest.Check(t, os.Remove(c.sumPath())) },
		"edit":        func(t *testing.T, e *editedStore, c storedConfig) { e.restoreOldSum(t, c, -time.Hour) },
		"second edit": func(t *testing.T, e *editedStore, c storedConfig) { e.restoreOldSum(t, c, 0) },
	}
	for name, interrupt := range interruptions {
		for kind, key := range map[string]string{"plain": "", "encrypted": "secret"} {
			t.Run(name+"/"+kind, func(t *testing.T) {
				t.Parallel()
				e := newEditedStore(t, key)
				wantSum := readFile(t, e.consumer.sumPath())
				interrupt(t, e, e.stream)
				interrupt(t, e, e.consumer)

				natstest.Check(t, repairStore(e.cfg.StoreDir, false, server.VERSION, e.cfg.Logger))
				if got := readFile(t, e.consumer.sumPath()); !bytes.Equal(got, wantSum) { // 2.15.3 does not compare it
					t.Errorf("the consumer's checksum = %s, want %s", got, wantSum)
				}

				interrupt(t, e, e.stream)
				warnings := e.serve(t, func(ctx context.Context, js jetstream.JetStream) {
					if got := natstest.Stream(t, js, "S").CachedInfo().State.Msgs; got != 1 {
						t.Errorf("the stream has %d messages, want 1", got)
					}
					natstest.Must(js.Consumer(ctx, "S", "C"))(t)
				})
				if want := "finished writing"; !strings.Contains(warnings, want) {
					t.Errorf("the warnings = %q, want %q", warnings, want)
				}
			})
		}
	}
}

// A full disk also interrupts writes, and the server then restarts itself.
func TestRestartFinishesAConfigWrite(t *testing.T) {
	needsRepairingVersion(t)
	e := newEditedStore(t, "")
	ctx, s, _ := withOwnDisk(t, e.cfg)
	e.restoreOldSum(t, e.stream, -time.Hour)

	natstest.Check(t, s.Restart(ctx))
	natstest.Stream(t, natstest.JetStream(t, natstest.Dial(t, "", nats.InProcessServer(s))), "S")
}

func TestDamagedStreamIsMovedAside(t *testing.T) {
	editConfig := func(from, to string) func(*testing.T, *editedStore) {
		return func(t *testing.T, e *editedStore) {
			text := bytes.Replace(readFile(t, e.stream.path()), []byte(from), []byte(to), 1)
			writeFileAt(t, e.stream.path(), text, time.Now().Add(time.Hour))
		}
	}
	for name, damage := range map[string]func(*testing.T, *editedStore){
		"a newer checksum": func(t *testing.T, e *editedStore) { e.restoreOldSum(t, e.stream, time.Hour) },
		"an empty checksum": func(t *testing.T, e *editedStore) {
			writeFileAt(t, e.stream.sumPath(), nil, time.Now().Add(-time.Hour))
		},
		"no JSON":          editConfig("{", "\x00"),
		"an unknown field": editConfig("max_age", "max_agd"),
		"another name":     editConfig(`"name":"S"`, `"name":"R"`),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := newEditedStore(t, "")
			damage(t, e)

			warnings := e.serve(t, func(_ context.Context, js jetstream.JetStream) {
				natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "S", FirstSeq: 100}) // as a fabric does
			})
			if want := "damaged"; !strings.Contains(warnings, want) {
				t.Errorf("the warnings = %q, want %q", warnings, want)
			}
			blocks := natstest.Must(filepath.Glob(filepath.Join(e.cfg.StoreDir, "damaged-*", "S", "msgs", "1.blk")))(t)
			if len(blocks) != 1 {
				t.Fatalf("the moved blocks = %q, want one", blocks)
			}
			if got := readFile(t, blocks[0]); !bytes.Contains(got, []byte("acknowledged")) {
				t.Errorf("the moved block = %q, want the message", got)
			}
		})
	}
}

func TestRepairDependsOnTheServer(t *testing.T) {
	const repaired, moved, unchanged = "repaired", "moved", "unchanged"
	config, next := []byte(`{"name":"S"}`), []byte(`{"name":"S","description":"next"}`)
	for _, tt := range []struct {
		version string
		member  bool
		sumAge  time.Duration // relative to the configuration
		staged  bool          // the checksum is that of a temporary file
		want    string
	}{
		{version: "2.15.3", sumAge: time.Hour, want: repaired},
		{version: "2.15.3", sumAge: time.Hour, member: true, want: repaired},
		{version: "2.15.3", sumAge: -time.Hour, want: moved},
		{version: "2.15.3", sumAge: -time.Hour, member: true, want: unchanged},
		{version: "2.15.4", sumAge: time.Hour, want: moved},
		{version: "2.15.4", sumAge: -time.Hour, staged: true, want: unchanged},
		{version: "2.16.0", sumAge: time.Hour, want: unchanged},
	} {
		dir, now := t.TempDir(), time.Now()
		c := storedStream{"ACME", "S"}.config(dir)
		natstest.Check(t, os.MkdirAll(c.dir, 0o700))
		writeFileAt(t, c.path(), config, now)
		writeFileAt(t, c.sumPath(), c.checksum(next), now.Add(-tt.sumAge))
		if tt.staged {
			writeFileAt(t, c.path()+".tmp", next, now)
		}

		natstest.Check(t, repairStore(dir, tt.member, tt.version, slog.New(slog.DiscardHandler)))
		got := unchanged
		if sum, err := os.ReadFile(c.sumPath()); err != nil {
			got = moved
		} else if bytes.Equal(sum, c.checksum(config)) {
			got = repaired
		}
		if got != tt.want {
			t.Errorf("%+v: the stream is %s, want %s", tt, got, tt.want)
		}
	}
}
