package embedded_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// An otherStream is a stream of another program. It gets five messages, and each of its consumers
// acknowledges two.
type otherStream struct {
	jetstream.StreamConfig
	consumers []jetstream.ConsumerConfig
}

func otherStreams() []otherStream {
	type stream = jetstream.StreamConfig
	type consumers = []jetstream.ConsumerConfig
	mixed := consumers{
		{Durable: "inherits"},
		{Durable: "single", Replicas: 1},
		{Name: "ephemeral", InactiveThreshold: time.Hour},
		{Name: "ephemeral-single", InactiveThreshold: time.Hour, Replicas: 1},
	}
	return []otherStream{
		{stream{Name: "LIMITS", Metadata: map[string]string{"owner": "billing"}}, mixed},
		{stream{Name: "INTEREST", Retention: jetstream.InterestPolicy}, mixed},
		{stream{Name: "QUEUE", Retention: jetstream.WorkQueuePolicy}, consumers{{Durable: "inherits"}}},
		{stream{Name: "QUEUE_SINGLE", Retention: jetstream.WorkQueuePolicy}, consumers{{Durable: "single", Replicas: 1}}},
		{stream{Name: "QUEUE_UNREAD", Retention: jetstream.WorkQueuePolicy}, nil},
		{stream{Name: "MOST_OF_THE_DISK", MaxBytes: serverStorage * 6 / 10}, nil},
		{stream{Name: "FULL", MaxMsgs: 5, Discard: jetstream.DiscardNew}, consumers{{Durable: "inherits"}}},
		{stream{Name: "TRIMMED", MaxMsgsPerSubject: 3, MaxMsgSize: 100, MaxAge: 200*24*time.Hour + 1, MaxMsgs: math.MaxInt64}, nil},
		{stream{Name: "SEALED", Sealed: true}, nil},
	}
}

// serverStorage is the storage limit of the servers in these tests.
const serverStorage = 100 << 20

func limitStorage(o *server.Options) { o.JetStreamMaxStore = serverStorage }

// A streamSummary has what a migration must keep.
type streamSummary struct {
	config    string
	messages  uint64
	first     uint64
	last      uint64
	positions string
}

func summarize(t *testing.T, js jetstream.JetStream, name string) streamSummary {
	t.Helper()
	s := natstest.Stream(t, js, name)
	config, state := s.CachedInfo().Config, s.CachedInfo().State
	config.Replicas = 0
	config.Metadata = maps.Clone(config.Metadata)
	maps.DeleteFunc(config.Metadata, func(key, _ string) bool { return strings.HasPrefix(key, "_nats") })

	positions := map[string]uint64{}
	for c := range s.ListConsumers(testContext(t)).Info() {
		positions[c.Name] = c.AckFloor.Stream
	}
	return streamSummary{fmt.Sprintf("%+v", config), state.Msgs, state.FirstSeq, state.LastSeq, fmt.Sprint(positions)}
}

// storeWith returns the store of a stopped server that has the streams, and their summaries.
func storeWith(t *testing.T, streams ...otherStream) (string, map[string]streamSummary) {
	t.Helper()
	dir, ctx := t.TempDir(), testContext(t)
	srv := start(t, embedded.Config{StoreDir: dir})
	js := natstest.JetStream(t, connect(t, srv))

	summaries := map[string]streamSummary{}
	for _, other := range streams {
		config := other.StreamConfig
		config.Sealed = false
		s := natstest.CreateStream(t, js, config)
		var consumers []jetstream.Consumer
		for _, c := range other.consumers {
			consumers = append(consumers, natstest.Must(s.CreateConsumer(ctx, c))(t))
		}
		for i := range 5 {
			natstest.Must(js.Publish(ctx, other.Name, fmt.Append(nil, i)))(t)
		}
		for _, c := range slices.Concat(consumers, consumers) {
			natstest.Check(t, natstest.Must(c.Next())(t).DoubleAck(ctx))
		}
		if other.Sealed {
			natstest.Must(js.UpdateStream(ctx, other.StreamConfig))(t)
		}
		if other.Retention != jetstream.LimitsPolicy && len(consumers) > 0 {
			natstest.Eventually(t, "the removal of acknowledged messages", func() bool { return summarize(t, js, other.Name).messages == 3 })
		}
		summaries[other.Name] = summarize(t, js, other.Name)
	}
	shutdown(t, srv)
	return dir, summaries
}

// checkCopies fails unless the streams are as in want, and have all their replicas.
func checkCopies(t *testing.T, nc *nats.Conn, want map[string]streamSummary, replicas int) {
	t.Helper()
	js := natstest.JetStream(t, nc)
	for name, want := range want {
		if got := summarize(t, js, name); got != want {
			t.Errorf("the copy of %s is\n%+v, want\n%+v", name, got, want)
		}
		info := natstest.Stream(t, js, name).CachedInfo()
		if info.Config.Replicas != replicas || replicas > 1 && len(info.Cluster.Replicas) != replicas-1 {
			t.Errorf("%s has %d replicas on %+v, want %d", name, info.Config.Replicas, info.Cluster, replicas)
		}
	}
}

func smallCluster(t *testing.T) *nats.Conn {
	t.Helper()
	cfgs := memberConfigs(t)
	for i := range cfgs {
		cfgs[i].Options = limitStorage
	}
	return dial(t, urls(startAll(t, cfgs)))
}

// The streams of one size migrate at the same time, because the servers wait 10 s when they scale a work
// queue or an interest stream that has consumers.
func TestMigrateOtherProgramsStreams(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	for _, replicas := range []int{1, 3} {
		t.Run(fmt.Sprint(replicas, " replicas"), func(t *testing.T) {
			t.Parallel()
			to := smallCluster(t)
			want := map[string]streamSummary{}
			var results []<-chan error
			for _, other := range otherStreams() {
				store, summaries := storeWith(t, other)
				maps.Copy(want, summaries)
				ctx := natstest.Within(t, 2*time.Minute)
				results = append(results, natstest.Go(func() error {
					_, err := embedded.Migrate(ctx, store, to, replicas)
					return err
				}))
			}
			for _, result := range results {
				natstest.Check(t, <-result)
			}

			checkCopies(t, to, want, replicas)
			js := natstest.JetStream(t, to)
			if c := natstest.Must(js.Consumer(testContext(t), "LIMITS", "single"))(t); c.CachedInfo().Config.Replicas != 1 {
				t.Errorf("the consumer of LIMITS has %d replicas, want the 1 that it had", c.CachedInfo().Config.Replicas)
			}
			for _, name := range []string{"LIMITS", "INTEREST", "QUEUE_SINGLE"} {
				c := natstest.Must(js.Consumer(testContext(t), name, "single"))(t)
				if m := nextMessage(t, c); string(m.Data()) != "2" {
					t.Errorf("the consumer of %s continues with message %s, want 2", name, m.Data())
				}
				natstest.Must(js.Publish(testContext(t), name, nil))(t)
			}
		})
	}
}

// migrateUntil cancels a migration when it sends a request to subject, and checks that it fails.
func migrateUntil(t *testing.T, store string, to *nats.Conn, replicas int, subject string) {
	t.Helper()
	ctx, cancel := context.WithCancel(testContext(t))
	defer cancel()
	sub := natstest.Must(to.Subscribe(subject, func(*nats.Msg) { cancel() }))(t)
	defer sub.Unsubscribe()

	if names, err := embedded.Migrate(ctx, store, to, replicas); !errors.Is(err, context.Canceled) {
		t.Fatalf("Migrate until %s = %v, %v, want it canceled", subject, names, err)
	}
}

func twoStreams(t *testing.T) (string, map[string]streamSummary) {
	t.Helper()
	durable := []jetstream.ConsumerConfig{{Durable: "d"}}
	return storeWith(t,
		otherStream{jetstream.StreamConfig{Name: "A"}, durable},
		otherStream{jetstream.StreamConfig{Name: "B", MaxBytes: serverStorage * 6 / 10}, durable})
}

func TestMigrateAgainAfterAnInterruption(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	store, want := twoStreams(t)
	to := smallCluster(t)
	js := natstest.JetStream(t, to)

	// Each migration finds what the previous one has left.
	migrateUntil(t, store, to, 3, "$JS.API.STREAM.RESTORE.B")
	completed := natstest.Stream(t, js, "A").CachedInfo().Created
	migrateUntil(t, store, to, 3, "$JS.SNAPSHOT.RESTORE.B.*")
	migrateUntil(t, store, to, 3, "$JS.API.STREAM.UPDATE.B")

	if names, err := embedded.Migrate(testContext(t), store, to, 3); err != nil || !slices.Equal(names, []string{"A", "B"}) {
		t.Fatalf("Migrate = %v, %v, want A and B", names, err)
	}
	checkCopies(t, to, want, 3)
	if got := natstest.Stream(t, js, "A").CachedInfo().Created; !got.Equal(completed) {
		t.Error("the complete copy of A was replaced")
	}
}

// A cluster lists a stream only a moment after it has accepted the request to restore it.
func TestMigrateAgainBeforeTheCopyIsListed(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	store, want := twoStreams(t)
	s := natstest.Start(t)
	to := s.Connect()
	js := natstest.JetStream(t, to)
	natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "OTHER", Subjects: []string{"B"}})
	if names, err := embedded.Migrate(testContext(t), store, to, 1); err == nil || len(names) != 1 {
		t.Fatalf("Migrate = %v, %v, want A and an error", names, err)
	}
	natstest.Check(t, js.DeleteStream(testContext(t), "OTHER"))

	listed := make(chan struct{}, 1)
	stop := s.Intercept("$JS.API.STREAM.NAMES", func([]byte) []byte {
		select {
		case listed <- struct{}{}:
			return []byte(`{"total":0,"streams":[]}`)
		default:
			return nil
		}
	})
	migrated := natstest.Go(func() error {
		_, err := embedded.Migrate(testContext(t), store, to, 1)
		return err
	})
	natstest.Eventually(t, "the list of streams", func() bool { return len(listed) == 1 })
	stop()

	natstest.Check(t, <-migrated)
	checkCopies(t, to, want, 1)
}

func TestMigrateAgainAfterARefusal(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	publish := func(t *testing.T, nc *nats.Conn) {
		natstest.Must(natstest.JetStream(t, nc).Publish(testContext(t), "A", nil))(t)
	}
	// refused copies A, and fails at B, whose subject is taken until the function returns.
	refused := func(t *testing.T, store string) *nats.Conn {
		to := connect(t, start(t, embedded.Config{}))
		js := natstest.JetStream(t, to)
		natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "OTHER", Subjects: []string{"B"}})
		if names, err := embedded.Migrate(testContext(t), store, to, 1); err == nil || len(names) != 1 {
			t.Fatalf("Migrate = %v, %v, want A and an error", names, err)
		}
		natstest.Check(t, js.DeleteStream(testContext(t), "OTHER"))
		return to
	}
	checkUnchanged := func(t *testing.T, store string, to *nats.Conn, name string) {
		before := summarize(t, natstest.JetStream(t, to), name)
		if _, err := embedded.Migrate(testContext(t), store, to, 1); err == nil || !strings.Contains(err.Error(), "in use: "+name) {
			t.Errorf("Migrate = %v, want an error that names %s", err, name)
		}
		checkCopies(t, to, map[string]streamSummary{name: before}, 1)
	}

	t.Run("it completes the work, once", func(t *testing.T) {
		store, want := twoStreams(t)
		to := refused(t, store)
		natstest.Must(embedded.Migrate(testContext(t), store, to, 1))(t)
		checkCopies(t, to, want, 1)
		checkUnchanged(t, store, to, "A")
	})
	t.Run("the old server has run meanwhile", func(t *testing.T) {
		store, want := twoStreams(t)
		to := refused(t, store)
		old := start(t, embedded.Config{StoreDir: store})
		publish(t, connect(t, old))
		want["A"] = summarize(t, natstest.JetStream(t, connect(t, old)), "A")
		shutdown(t, old)
		natstest.Must(embedded.Migrate(testContext(t), store, to, 1))(t)
		checkCopies(t, to, want, 1)
	})
	t.Run("a copy has been used meanwhile", func(t *testing.T) {
		store, _ := twoStreams(t)
		to := refused(t, store)
		publish(t, to)
		checkUnchanged(t, store, to, "A")
	})
	t.Run("a consumer of the old server has advanced", func(t *testing.T) {
		store, want := twoStreams(t)
		to := refused(t, store)
		old := start(t, embedded.Config{StoreDir: store})
		js := natstest.JetStream(t, connect(t, old))
		natstest.Check(t, nextMessage(t, natstest.Must(js.Consumer(testContext(t), "A", "d"))(t)).DoubleAck(testContext(t)))
		want["A"] = summarize(t, js, "A")
		shutdown(t, old)
		natstest.Must(embedded.Migrate(testContext(t), store, to, 1))(t)
		checkCopies(t, to, want, 1)
	})
	t.Run("a used copy to which the server adds messages too", func(t *testing.T) {
		for _, a := range []jetstream.StreamConfig{
			{Name: "A", AllowMsgTTL: true, SubjectDeleteMarkerTTL: time.Hour},
			{Name: "A", AllowMsgSchedules: true},
		} {
			store, _ := storeWith(t, otherStream{a, nil}, otherStream{jetstream.StreamConfig{Name: "B"}, nil})
			to := refused(t, store)
			publish(t, to)
			checkUnchanged(t, store, to, "A")
		}
	})
	t.Run("a partial copy has been used", func(t *testing.T) {
		store, _ := twoStreams(t)
		to := refused(t, store)
		js := natstest.JetStream(t, to)
		partial := natstest.Stream(t, js, "A").CachedInfo().Config
		delete(partial.Metadata, "natsfabric_migration_complete")
		natstest.DeleteStream(t, js, "A")
		natstest.CreateStream(t, js, partial)
		publish(t, to)
		checkUnchanged(t, store, to, "A")
	})
	t.Run("another program has created a stream", func(t *testing.T) {
		store, _ := twoStreams(t)
		to := refused(t, store)
		natstest.CreateStream(t, natstest.JetStream(t, to), jetstream.StreamConfig{Name: "B"})
		checkUnchanged(t, store, to, "B")
	})
}

// This test also fails if nats-server changes the format of its metadata's snapshots or log.
func TestMissingStreams(t *testing.T) {
	natstest.Gate(t)
	t.Parallel()
	cfgs := memberConfigs(t)
	for i, cfg := range cfgs {
		cfgs[i].Options = func(o *server.Options) { o.Tags.Add(cfg.Name) }
	}
	srvs := startAll(t, cfgs)
	js := natstest.JetStream(t, dial(t, srvs[0].ClientURL()))
	store := cfgs[0].StoreDir
	create := func(name, member string) {
		retry(t, "create "+name, 5*time.Second, func(ctx context.Context) error {
			_, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Placement: &jetstream.Placement{Tags: []string{member}}})
			return err
		})
	}
	awaitMissing := func(want ...string) {
		t.Helper()
		natstest.Eventually(t, fmt.Sprint("the missing streams ", want), func() bool {
			got, _ := embedded.MissingStreams(store) // the running server may replace a file
			return slices.Equal(got, want)
		})
	}

	create("HERE", "n1")
	create("ELSEWHERE", "n2")
	create("DELETED", "n3")
	consume(t, natstest.Stream(t, js, "ELSEWHERE"), "d", 0)
	awaitMissing("DELETED", "ELSEWHERE")
	natstest.Check(t, js.DeleteStream(testContext(t), "DELETED"))
	awaitMissing("ELSEWHERE")

	// A server takes a snapshot when it shuts down.
	shutdown(t, srvs[0])
	natstest.Check(t, os.RemoveAll(filepath.Join(store, metaGroupPath, "msgs")))
	awaitMissing("ELSEWHERE")

	snapshots := natstest.Must(filepath.Glob(filepath.Join(store, metaGroupPath, "snapshots", "*")))(t)
	for size := range 30 {
		natstest.Check(t, os.WriteFile(snapshots[len(snapshots)-1], []byte(strings.Repeat("x", size)), 0o600))
		if names, err := embedded.MissingStreams(store); !errors.Is(err, embedded.ErrStore) {
			t.Errorf("with a snapshot of %d bytes: %v, %v, want ErrStore", size, names, err)
		}
	}
}
