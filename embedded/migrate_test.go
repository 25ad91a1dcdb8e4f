package embedded_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/embedded"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestMigrate moves a bucket and a stream with a consumer from a standalone server to
// a cluster: values, sequences and the consumer's position stay.
func TestMigrate(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	dir := t.TempDir()
	ctx := testContext(t)
	alone := start(t, embedded.Config{StoreDir: dir})
	nc := connect(t, alone)
	kv := bucket(t, nc)
	for i := range 50 {
		natstest.Must(kv.Put(ctx, fmt.Sprintf("k%d", i%7), fmt.Append(nil, i)))(t)
	}
	js := natstest.JetStream(t, nc)
	big := natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "BIG", Subjects: []string{"big"}})
	for i := range 20 {
		natstest.Must(js.Publish(ctx, "big", []byte(strings.Repeat(fmt.Sprint(i%10), 50_000))))(t)
	}
	consume(t, big, "d", 5)
	want := natstest.Must(kv.Get(ctx, "k3"))(t)
	shutdown(t, alone)

	srvs := startAll(t, memberConfigs(t))
	to := dial(t, urls(srvs))
	long := natstest.Within(t, formationTimeout)
	began := time.Now()
	names, err := embedded.Migrate(long, dir, to, 3)
	t.Logf("migrated in %v", time.Since(began).Round(time.Millisecond))
	if err != nil || len(names) != 2 {
		t.Fatalf("Migrate = %v, %v, want two streams", names, err)
	}
	js = natstest.JetStream(t, to)
	kv = natstest.Must(js.KeyValue(testContext(t), "B"))(t)
	got, err := kv.Get(testContext(t), "k3")
	if err != nil || string(got.Value()) != string(want.Value()) || got.Revision() != want.Revision() {
		t.Errorf("k3 = %v, %v, want %q at %d", got, err, want.Value(), want.Revision())
	}
	if rev, err := kv.Put(testContext(t), "k3", nil); err != nil || rev != 51 {
		t.Errorf("the next revision is %d, %v, want 51", rev, err)
	}
	moved := natstest.Must(js.Consumer(testContext(t), "BIG", "d"))(t)
	m := nextMessage(t, moved)
	if meta, err := m.Metadata(); err != nil || meta.Sequence.Stream != 6 || len(m.Data()) != 50_000 {
		t.Errorf("the consumer goes on at %v (%d bytes), %v, want 6", meta, len(m.Data()), err)
	}
	checkSameCreationTime(t, js)

	// A second migration fails, and changes nothing.
	if _, err := embedded.Migrate(testContext(t), dir, to, 3); err == nil {
		t.Error("migrated over streams that are there")
	}
	natstest.Must(kv.Get(testContext(t), "k3"))(t)
}

// TestMigrateFromAFullDisk: a stream takes no more messages because its server's disk is nearly full. The copy
// takes them.
func TestMigrateFromAFullDisk(t *testing.T) {
	t.Parallel()
	dir, ctx := t.TempDir(), testContext(t)
	alone := start(t, embedded.Config{StoreDir: dir, Options: func(o *server.Options) { o.JetStreamMaxStore = 1 << 30 }}) // so it looks at no disk
	js := natstest.JetStream(t, connect(t, alone))
	full := jetstream.StreamConfig{
		Name: "S", Subjects: []string{"s"}, MaxBytes: 1, Discard: jetstream.DiscardNew,
		Metadata: map[string]string{"natsfabric_held": "alone 1048576"},
	}
	natstest.CreateStream(t, js, full)
	shutdown(t, alone)
	to := dial(t, start(t, embedded.Config{Options: func(o *server.Options) { o.JetStreamMaxStore = 1 << 30 }}).ClientURL())
	if names, err := embedded.Migrate(ctx, dir, to, 1); err != nil || len(names) != 1 {
		t.Fatalf("Migrate = %v, %v, want one stream", names, err)
	}
	if _, err := natstest.JetStream(t, to).Publish(ctx, "s", []byte("letter")); err != nil {
		t.Errorf("the copy: %v", err)
	}
}

// TestMigrateWithoutAStore: Migrate does not make a store out of a directory that is none.
func TestMigrateWithoutAStore(t *testing.T) {
	t.Parallel()
	to := connect(t, start(t, embedded.Config{}))
	dir := t.TempDir()
	missing, file, other, bare := filepath.Join(dir, "missing"), filepath.Join(dir, "file"), filepath.Join(dir, "other"), filepath.Join(dir, "bare")
	natstest.Check(t, os.WriteFile(file, nil, 0o600))
	for _, d := range []string{filepath.Join(dir, "empty"), filepath.Join(other, "data"), filepath.Join(bare, "jetstream")} {
		natstest.Check(t, os.MkdirAll(d, 0o700))
	}
	for _, from := range []string{"", missing, file, filepath.Join(dir, "empty"), other, bare} {
		names, err := embedded.Migrate(testContext(t), from, to, 1)
		if !errors.Is(err, embedded.ErrStore) {
			t.Errorf("Migrate from %q = %v, %v, want ErrStore", from, names, err)
		}
	}
	if _, err := os.Stat(missing); err == nil {
		t.Error("Migrate made the directory that it was to read")
	}
}

// TestMigrateAwaitsPlacement: servers may believe that the others are offline, or have no storage left.
// Migrate waits until they know better.
func TestMigrateAwaitsPlacement(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	alone := start(t, embedded.Config{StoreDir: dir})
	bucket(t, connect(t, alone))
	shutdown(t, alone)
	asked := 0
	to, restored := scriptedJetStream(t, "KV_B", map[string]func() string{
		server.JSApiStreamRestoreT: func() string {
			asked++
			switch asked {
			case 1:
				return `{"error":{"code":400,"err_code":10005,"description":"no suitable peers for placement, peer offline"}}`
			case 2:
				return `{"error":{"code":400,"err_code":10005,"description":"no suitable peers for placement, insufficient storage"}}`
			}
			return `{"deliver_subject":"pieces"}`
		},
	})
	names, err := embedded.Migrate(testContext(t), dir, to, 1)
	if err != nil || len(names) != 1 {
		t.Fatalf("Migrate = %v, %v, want one stream", names, err)
	}
	if n := restored.Load(); n != 1 {
		t.Errorf("the stream was handed over %d times", n)
	}
}

// TestMigrateSeesLostPositions: if the servers lose the positions of consumers, Migrate copies the stream
// again.
func TestMigrateSeesLostPositions(t *testing.T) {
	t.Parallel()
	dir, ctx := t.TempDir(), testContext(t)
	alone := start(t, embedded.Config{StoreDir: dir})
	js := natstest.JetStream(t, connect(t, alone))
	s := natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}})
	for range 2 {
		natstest.Must(js.Publish(ctx, "s", nil))(t)
	}
	consume(t, s, "d", 1)
	shutdown(t, alone)
	for _, tt := range []struct{ lost, handed int }{{0, 1}, {2, 3}, {3, 3}} {
		listed, deleted := 0, 0
		to, restored := scriptedJetStream(t, "S", map[string]func() string{
			server.JSApiStreamRestoreT: func() string { return `{"deliver_subject":"pieces"}` },
			server.JSApiStreamDeleteT:  func() string { deleted++; return `{"success":true}` },
			server.JSApiConsumerListT: func() string {
				listed++
				if listed%2 == 1 { // a cluster assigns the consumers after it has confirmed the restore
					return `{"total":0}`
				}
				floor := 1
				if listed/2 <= tt.lost {
					floor = 0
				}
				return fmt.Sprintf(`{"total":1,"consumers":[{"name":"d","config":{"durable_name":"d"},"ack_floor":{"stream_seq":%d}}]}`, floor)
			},
		})
		_, err := embedded.Migrate(testContext(t), dir, to, 1)
		if (err != nil) != (tt.lost == 3) || restored.Load() != int64(tt.handed) || deleted != tt.handed-1 {
			t.Errorf("lost %d times: handed over %d times, deleted %d times, %v", tt.lost, restored.Load(), deleted, err)
		}
		if err != nil && !strings.Contains(err.Error(), "consumer d stands at 0, was at 1") {
			t.Errorf("the error does not name the consumer that lost its position: %v", err)
		}
	}
}

// A consumer that has expired in the copy does not keep Migrate waiting.
func TestMigrateWithoutExpiredConsumers(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	store, _ := storeWith(t, otherStream{jetstream.StreamConfig{Name: "S"}, []jetstream.ConsumerConfig{{Durable: "d", InactiveThreshold: time.Hour}}})
	to, _ := scriptedJetStream(t, "S", map[string]func() string{
		server.JSApiStreamRestoreT: func() string { return `{"deliver_subject":"pieces"}` },
	})
	natstest.Must(embedded.Migrate(testContext(t), store, to, 1))(t)
}

// scriptedJetStream returns a connection to a server on which the test answers the JetStream API. answers
// has a function for each subject template. The subject "pieces" receives the chunks of the stream, and
// restored counts the complete streams.
func scriptedJetStream(t *testing.T, stream string, answers map[string]func() string) (to *nats.Conn, restored *atomic.Int64) {
	t.Helper()
	srv := natstest.Must(server.NewServer(&server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true, NoLog: true}))(t)
	srv.Start()
	t.Cleanup(func() { srv.Shutdown(); srv.WaitForShutdown() })
	to, restored = dial(t, srv.ClientURL()), new(atomic.Int64)
	say := func(subject string, answer func(data []byte) string) {
		t.Helper()
		natstest.Subscribe(t, to, subject, func(m *nats.Msg) { m.Respond([]byte(answer(m.Data))) })
	}
	say(server.JSApiStreams, func([]byte) string { return "{}" })
	say(fmt.Sprintf(server.JSApiStreamInfoT, stream), func([]byte) string { return `{"config":{}}` })
	say(fmt.Sprintf(server.JSApiStreamUpdateT, stream), func([]byte) string { return "{}" })
	say("pieces", func(data []byte) string {
		if len(data) == 0 {
			restored.Add(1)
		}
		return ""
	})
	if answers[server.JSApiConsumerListT] == nil {
		answers[server.JSApiConsumerListT] = func() string { return `{"total":0}` }
	}
	for template, answer := range answers {
		say(fmt.Sprintf(template, stream), func([]byte) string { return answer() })
	}
	return to, restored
}

// TestMigrateAll: if the server does not find a stream in the store, the error names it, and nothing is
// copied.
func TestMigrateAll(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	dest := connect(t, start(t, embedded.Config{}))
	to := natstest.JetStream(t, dest)
	add := func(nc *nats.Conn, name string) {
		t.Helper()
		natstest.CreateStream(t, natstest.JetStream(t, nc), jetstream.StreamConfig{Name: name, Subjects: []string{name}})
	}
	const conf = `accounts { ACME { jetstream: enabled, users: [{user: acme, password: p}] } }`
	dir := filepath.Join(t.TempDir(), "accounts")
	srv := start(t, embedded.Config{StoreDir: dir, Options: func(o *server.Options) { natstest.Check(t, o.ProcessConfigString(conf)) }})
	add(connect(t, srv, nats.UserInfo("acme", "p")), "OFFICE")
	shutdown(t, srv)
	check := func(want ...string) {
		t.Helper()
		names, err := embedded.Migrate(ctx, dir, dest, 1)
		for _, w := range want {
			if err == nil || !strings.Contains(err.Error(), w) {
				t.Errorf("Migrate = %v, %v, want an error with %q", names, err, w)
			}
		}
		for name := range to.StreamNames(ctx).Name() {
			t.Errorf("%s was copied", name)
		}
	}
	check("ACME/OFFICE", "nats backup account")

	dir = filepath.Join(t.TempDir(), "broken")
	srv = start(t, embedded.Config{StoreDir: dir})
	add(connect(t, srv), "GOOD")
	add(connect(t, srv), "BAD")
	shutdown(t, srv)
	sum := filepath.Join(dir, "jetstream", "$G", "streams", "BAD", "meta.sum")
	natstest.Check(t, os.Rename(sum, sum+".kept"))
	natstest.Check(t, os.WriteFile(sum, []byte("damaged"), 0o600))
	for range 2 { // the first attempt must leave the stream in place
		check("$G/BAD", "directory")
	}
	natstest.Check(t, os.Rename(sum+".kept", sum))
	if names, err := embedded.Migrate(ctx, dir, dest, 1); err != nil || len(names) != 2 {
		t.Errorf("Migrate of what is whole again = %v, %v, want two streams", names, err)
	}
}

// checkSameCreationTime fails unless all replicas agree on the bucket's creation time, which a fabric
// relies on.
func checkSameCreationTime(t *testing.T, js jetstream.JetStream) {
	t.Helper()
	ages := map[string]bool{}
	leaders := map[string]bool{}
	deadline := time.Now().Add(formationTimeout)
	for len(leaders) < 3 {
		awaitCurrent(t, js)
		s := natstest.Stream(t, js, "KV_B")
		leaders[s.CachedInfo().Cluster.Leader] = true
		ages[s.CachedInfo().Created.String()] = true
		if _, err := js.Conn().Request("$JS.API.STREAM.LEADER.STEPDOWN.KV_B", nil, time.Second); err != nil && time.Now().After(deadline) {
			t.Fatal(errors.Join(err, fmt.Errorf("only %v led", leaders)))
		}
	}
	if len(ages) != 1 {
		t.Errorf("the copies were made at %v", ages)
	}
}

// consume makes a consumer that has acknowledged n messages.
func consume(t *testing.T, s jetstream.Stream, durable string, n int) {
	t.Helper()
	cfg := jetstream.ConsumerConfig{Durable: durable, AckPolicy: jetstream.AckExplicitPolicy, InactiveThreshold: time.Hour}
	c := natstest.Must(s.CreateConsumer(testContext(t), cfg))(t)
	for range n {
		natstest.Check(t, natstest.Must(c.Next())(t).DoubleAck(testContext(t)))
	}
}
