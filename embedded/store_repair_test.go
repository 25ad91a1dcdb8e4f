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

const (
	fabricStream = "fab_shop_production_mail"
	ownStream    = "ORDERS"

	// knownVersion makes repairStore act, whichever nats-server the tests are built with. They then
	// show whether checkConfigFormat can accept that server too.
	knownVersion = "2.15.4"
)

// An editedStore has a stream with one message and the consumer C. Both have been edited.
type editedStore struct {
	cfg              Config
	stream, consumer storedConfig
	oldSums          map[storedConfig][]byte // from before the edit
}

func newEditedStore(t *testing.T, name, encryptionKey string) *editedStore {
	t.Helper()
	e := &editedStore{cfg: Config{Addr: None, StoreDir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)}}
	e.cfg.Options = func(o *server.Options) {
		o.JetStreamKey = encryptionKey
		o.SyncAlways = false
	}
	e.stream = storedStream{server.DEFAULT_GLOBAL_ACCOUNT, name}.config(e.cfg.StoreDir)

	e.serve(t, func(ctx context.Context, js jetstream.JetStream) {
		s := natstest.CreateStream(t, js, jetstream.StreamConfig{Name: name})
		natstest.Must(js.Publish(ctx, name, []byte("acknowledged")))(t)
		natstest.Must(s.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "C"}))(t)
		e.consumer = natstest.Must(e.stream.consumers())(t)[0]
		e.oldSums = map[storedConfig][]byte{e.stream: readFile(t, e.stream.sumPath()), e.consumer: readFile(t, e.consumer.sumPath())}

		natstest.UpdateStream(t, js, jetstream.StreamConfig{Name: name, Description: "edited"})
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

// repair runs repairStore as a standalone server does, and returns its warnings.
func (e *editedStore) repair(t *testing.T, version string) string {
	t.Helper()
	var warnings strings.Builder
	natstest.Check(t, repairStore(e.cfg.StoreDir, false, version, slog.New(slog.NewTextHandler(&warnings, nil))))
	return warnings.String()
}

// stage leaves c as nats-server 2.15.4 does if it crashes just after it has written the checksum.
func stage(t *testing.T, c storedConfig) {
	t.Helper()
	for _, path := range []string{c.path(), filepath.Join(c.dir, server.JetStreamMetaFileKey)} {
		if os.Rename(path, path+".new") == nil { // only an encrypted configuration has a key
			writeFileAt(t, path, []byte("previous"), time.Now().Add(-time.Hour))
		}
	}
}

func TestInterruptedConfigWrite(t *testing.T) {
	interruptions := map[string]func(*testing.T, *editedStore, storedConfig){
		"creation":    func(t *testing.T, _ *editedStore, c storedConfig) { natstest.Check(t, os.Remove(c.sumPath())) },
		"edit":        func(t *testing.T, e *editedStore, c storedConfig) { e.restoreOldSum(t, c, -time.Hour) },
		"staged edit": func(t *testing.T, _ *editedStore, c storedConfig) { stage(t, c) },
	}
	for name, interrupt := range interruptions {
		for kind, key := range map[string]string{"plain": "", "encrypted": "secret"} {
			t.Run(name+"/"+kind, func(t *testing.T) {
				t.Parallel()
				e := newEditedStore(t, ownStream, key)
				wantSum := readFile(t, e.consumer.sumPath())
				interrupt(t, e, e.stream)
				interrupt(t, e, e.consumer)

				if got, want := e.repair(t, knownVersion), "finished writing"; !strings.Contains(got, want) {
					t.Errorf("the warnings = %q, want %q", got, want)
				}
				if got := readFile(t, e.consumer.sumPath()); !bytes.Equal(got, wantSum) { // 2.15.3 does not compare it
					t.Errorf("the consumer's checksum = %s, want %s", got, wantSum)
				}

				e.serve(t, func(ctx context.Context, js jetstream.JetStream) {
					if got := natstest.Stream(t, js, ownStream).CachedInfo().State.Msgs; got != 1 {
						t.Errorf("the stream has %d messages, want 1", got)
					}
					natstest.Must(js.Consumer(ctx, ownStream, "C"))(t)
				})
			})
		}
	}
}

// A full disk also interrupts writes, and the server then restarts itself.
func TestRestartFinishesAConfigWrite(t *testing.T) {
	e := newEditedStore(t, ownStream, "")
	ctx, s, _ := withOwnDisk(t, e.cfg)
	e.restoreOldSum(t, e.stream, -time.Hour)

	natstest.Check(t, s.Restart(ctx))
	got := e.stream.state() != configInterrupted
	if want := checkConfigFormat(server.VERSION) == nil; got != want {
		t.Errorf("with nats-server %s, the write is finished = %t, want %t", server.VERSION, got, want)
	}
}

func TestDamagedStreamIsMovedAside(t *testing.T) {
	editConfig := func(from, to string, sumAge time.Duration) func(*testing.T, *editedStore) {
		return func(t *testing.T, e *editedStore) {
			text := bytes.Replace(readFile(t, e.stream.path()), []byte(from), []byte(to), 1)
			writeFileAt(t, e.stream.path(), text, natstest.Must(os.Stat(e.stream.sumPath()))(t).ModTime().Add(sumAge))
		}
	}
	for name, damage := range map[string]func(*testing.T, *editedStore){
		"a newer checksum": func(t *testing.T, e *editedStore) { e.restoreOldSum(t, e.stream, time.Hour) },
		"an empty checksum": func(t *testing.T, e *editedStore) {
			writeFileAt(t, e.stream.sumPath(), nil, time.Now().Add(-time.Hour))
		},
		"no JSON":                       editConfig("{", "\x00", time.Hour),
		"an unknown field":              editConfig("max_age", "max_agd", time.Hour),
		"another name":                  editConfig(`"name":"f`, `"name":"g`, time.Hour),
		"another limit, at equal times": editConfig(`"max_msgs":-1`, `"max_msgs": 1`, 0),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := newEditedStore(t, fabricStream, "")
			damage(t, e)

			if got, want := e.repair(t, knownVersion), "damaged"; !strings.Contains(got, want) {
				t.Errorf("the warnings = %q, want %q", got, want)
			}
			e.serve(t, func(_ context.Context, js jetstream.JetStream) {
				natstest.CreateStream(t, js, jetstream.StreamConfig{Name: fabricStream, FirstSeq: 100}) // as a fabric does
			})
			blocks := natstest.Must(filepath.Glob(filepath.Join(e.cfg.StoreDir, "damaged-*", fabricStream, "msgs", "1.blk")))(t)
			if len(blocks) != 1 {
				t.Fatalf("the moved blocks = %q, want one", blocks)
			}
			if got := readFile(t, blocks[0]); !bytes.Contains(got, []byte("acknowledged")) {
				t.Errorf("the moved block = %q, want the message", got)
			}
		})
	}
}

func TestOwnDamagedStreamStaysInPlace(t *testing.T) {
	e := newEditedStore(t, ownStream, "")
	e.restoreOldSum(t, e.stream, time.Hour)

	warnings := e.serve(t, func(_ context.Context, js jetstream.JetStream) {
		again := natstest.CreateStream(t, js, jetstream.StreamConfig{Name: ownStream})
		if got := again.CachedInfo().State.Msgs; got != 1 {
			t.Errorf("the stream that was created again has %d messages, want 1", got)
		}
	})
	if want := "damaged"; !strings.Contains(warnings, want) {
		t.Errorf("the warnings = %q, want %q", warnings, want)
	}
}

// writeMismatchedConfig stores a stream whose checksum is that of another configuration, and older
// by sumAge. It returns that other configuration too.
func writeMismatchedConfig(t *testing.T, store, name string, sumAge time.Duration) (c storedConfig, other []byte) {
	t.Helper()
	now := time.Now()
	c = storedStream{"ACME", name}.config(store)
	other = []byte(`{"name":"` + name + `","description":"other"}`)
	natstest.Check(t, os.MkdirAll(c.dir, 0o700))
	writeFileAt(t, c.path(), []byte(`{"name":"`+name+`"}`), now)
	writeFileAt(t, c.sumPath(), c.checksum(other), now.Add(-sumAge))
	return c, other
}

func TestRepairDecidesAlikeOrStaysOut(t *testing.T) {
	const repaired, moved, unchanged = "repaired", "moved", "unchanged"
	for _, tt := range []struct {
		stream string
		member bool
		sumAge time.Duration // relative to the configuration
		staged bool          // the checksum is that of a staged file
		want   string        // with a known version
	}{
		{stream: fabricStream, sumAge: time.Hour, want: repaired},
		{stream: fabricStream, sumAge: time.Hour, member: true, want: repaired},
		{stream: fabricStream, sumAge: 0, want: moved},
		{stream: fabricStream, sumAge: -time.Hour, want: moved},
		{stream: fabricStream, sumAge: -time.Hour, member: true, want: unchanged},
		{stream: fabricStream, sumAge: -time.Hour, staged: true, want: repaired},
		{stream: ownStream, sumAge: time.Hour, want: repaired},
		{stream: ownStream, sumAge: 0, want: unchanged},
		{stream: ownStream, sumAge: -time.Hour, want: unchanged},
	} {
		for version, want := range map[string]string{"2.15.4": tt.want, "2.15.5": unchanged, "2.16.0": unchanged} {
			dir := t.TempDir()
			c, other := writeMismatchedConfig(t, dir, tt.stream, tt.sumAge)
			if tt.staged {
				writeFileAt(t, c.path()+".new", other, time.Now())
			}

			natstest.Check(t, repairStore(dir, tt.member, version, slog.New(slog.DiscardHandler)))
			got := unchanged
			if sum, err := os.ReadFile(c.sumPath()); err != nil {
				got = moved
			} else if bytes.Equal(sum, c.checksum(readFile(t, c.path()))) {
				got = repaired
			}
			if got != want {
				t.Errorf("%+v with %s: the stream is %s, want %s", tt, version, got, want)
			}
		}
	}
}

func TestUnknownServerWarnsOfMismatches(t *testing.T) {
	e := &editedStore{cfg: Config{StoreDir: t.TempDir()}}
	c, _ := writeMismatchedConfig(t, e.cfg.StoreDir, fabricStream, time.Hour)
	if got := e.repair(t, "2.15.5"); !strings.Contains(got, fabricStream) {
		t.Errorf("the warnings = %q, want the stream's name", got)
	}

	natstest.Check(t, c.updateChecksum())
	if got := e.repair(t, "2.15.5"); got != "" {
		t.Errorf("the warnings for an intact store = %q, want none", got)
	}
}

// The copy of a member's stream gets a new checksum, which must not hide damage.
func TestMigrateRefusesADamagedMember(t *testing.T) {
	for sumAge, wantRefusal := range map[time.Duration]bool{0: true, time.Hour: false} {
		dir := t.TempDir()
		writeMismatchedConfig(t, dir, ownStream, sumAge)
		natstest.Check(t, os.MkdirAll(filepath.Join(dir, jetstreamDir, "$SYS", metaDir), 0o700))

		if _, err := inspectSource(dir, knownVersion); (err != nil) != wantRefusal {
			t.Errorf("inspectSource with a checksum that is %v older = %v, want a refusal: %t", sumAge, err, wantRefusal)
		}
	}
}
