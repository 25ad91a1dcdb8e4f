package backup

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/streamhold"
)

func TestStreamsAreRestoredExactly(t *testing.T) {
	natstest.Medium(t)
	withFabric(t, func(t *testing.T, s *site) {
		s.server.Tune(func(o *server.Options) {
			o.MaxPayload = 2 * windowBytes
			o.JetStreamLimits.MaxRequestBatch = 7
		})
		s.server.Restart()
		s = siteOn(t, s.server)

		ctx := s.ctx()
		var all []string
		create := func(cfg jetstream.StreamConfig, n int) jetstream.Stream {
			all = append(all, cfg.Name)
			return s.create(cfg, n)
		}
		addConsumer := func(stream jetstream.Stream, cfg jetstream.ConsumerConfig, acks int) {
			c := natstest.Must(stream.CreateConsumer(ctx, cfg))(t)
			for range acks {
				natstest.Check(t, natstest.Must(c.Next())(t).DoubleAck(ctx))
			}
		}
		edit := func(stream jetstream.Stream, change func(*jetstream.StreamConfig)) {
			cfg := stream.CachedInfo().Config
			change(&cfg)
			natstest.UpdateStream(t, s.js, cfg)
		}

		create(jetstream.StreamConfig{Name: "empty", FirstSeq: 1<<53 + 1}, 0)
		create(jetstream.StreamConfig{Name: "memory", Storage: jetstream.MemoryStorage}, 30)
		create(jetstream.StreamConfig{Name: "keys", MaxMsgsPerSubject: 1}, 10)
		create(jetstream.StreamConfig{Name: "short", ConsumerLimits: jetstream.StreamConsumerLimits{InactiveThreshold: time.Second}}, 3)
		natstest.Check(t, create(jetstream.StreamConfig{Name: "purged"}, 3).Purge(ctx))
		natstest.Check(t, create(jetstream.StreamConfig{Name: "gaps"}, 9).Purge(ctx, jetstream.WithPurgeSubject("gaps.2")))
		edit(create(jetstream.StreamConfig{Name: "sealed"}, 3), func(cfg *jetstream.StreamConfig) { cfg.Sealed = true })
		addConsumer(create(jetstream.StreamConfig{Name: "queue", Retention: jetstream.WorkQueuePolicy}, 40), jetstream.ConsumerConfig{Durable: "c", FilterSubject: "queue.1"}, 5)
		addConsumer(create(jetstream.StreamConfig{Name: "interest", Retention: jetstream.InterestPolicy}, 0), jetstream.ConsumerConfig{Durable: "c"}, 0)
		s.publish("interest.a", "waiting", nil)

		read := create(jetstream.StreamConfig{Name: "read"}, 5)
		addConsumer(read, jetstream.ConsumerConfig{Durable: "durable"}, 2)
		addConsumer(read, jetstream.ConsumerConfig{Name: "named", InactiveThreshold: time.Hour}, 3)
		addConsumer(read, jetstream.ConsumerConfig{Durable: "new", DeliverPolicy: jetstream.DeliverNewPolicy}, 0)
		addConsumer(read, jetstream.ConsumerConfig{Durable: "last", DeliverPolicy: jetstream.DeliverLastPolicy}, 0)
		for _, header := range []nats.Header{{"Status": {"shipped"}}, {"Status": {"503"}}, {"b": {"1", "2"}, "A": {""}}} {
			s.publish("read.a", "", header)
		}

		full := create(jetstream.StreamConfig{Name: "full"}, 40)
		addConsumer(full, jetstream.ConsumerConfig{Durable: "a"}, 0)
		addConsumer(full, jetstream.ConsumerConfig{Durable: "b"}, 0)
		edit(full, func(cfg *jetstream.StreamConfig) {
			cfg.MaxConsumers = 1
			cfg.ConsumerLimits.InactiveThreshold = time.Second
		})

		large := create(jetstream.StreamConfig{Name: "large"}, 1)
		s.publish("large.a", strings.Repeat("\n", windowBytes+1), nil)
		edit(large, func(cfg *jetstream.StreamConfig) { cfg.MaxMsgSize = 100 })

		before := map[string]string{}
		for _, name := range all {
			before[name] = s.dump(name)
		}
		bucket := s.dump(bucketStream)
		began := time.Now()
		file := s.save(s.source(all...))
		if took := time.Since(began); took >= deliveryTimeout {
			t.Errorf("the backup took %v, want no pull to time out", took)
		}
		if got := s.dump(bucketStream); got != bucket {
			t.Errorf("the backup has changed the bucket to\n%s\nwant\n%s", got, bucket)
		}

		s.loseAndRestore(file)
		s.wantWarnings()
		for name, want := range before {
			if got := s.dump(name); got != want {
				t.Errorf("%s is restored as\n%s\nwant\n%s", name, got, want)
			}
		}
	})
}

func TestRestoredSourceIsNotCopiedAgain(t *testing.T) {
	natstest.Medium(t)
	withFabric(t, func(t *testing.T, s *site) {
		s.create(jetstream.StreamConfig{Name: "ORIGIN"}, 5)
		s.create(jetstream.StreamConfig{Name: "COPY", Sources: []*jetstream.StreamSource{{Name: "ORIGIN"}}}, 0)
		time.Sleep(5 * time.Second)
		file := s.save(s.source("COPY", "ORIGIN"))
		check := func(origin string) {
			s.publish("ORIGIN.a", "new", nil)
			time.Sleep(30 * time.Second)
			if got := s.info("COPY").State.Messages; got != 6 {
				t.Errorf("with a %s origin, the copy has %d messages, want 6", origin, got)
			}
		}

		s.loseAndRestore(file)
		s.wantWarnings("COPY has sources")
		check("restored")

		s.loseAllBut()
		s.create(jetstream.StreamConfig{Name: "ORIGIN"}, 0)
		s.loseAndRestore(file, "ORIGIN")
		s.wantWarnings("5 saved messages are not restored", "COPY has sources")
		check("recreated")

		s.loseAndRestore(file, "COPY")
		s.wantWarnings("keeping stream COPY", "COPY has sources")
	})
}

// Between two passes, two messages are removed and two arrive, so the file has more than the limit.
func TestFullStreamKeepsItsOldestMessage(t *testing.T) {
	natstest.Medium(t)
	const queue, refuse = jetstream.WorkQueuePolicy, jetstream.DiscardNew
	for _, tt := range []struct {
		config           jetstream.StreamConfig
		removeFrom, want uint64
		warnings         []string
	}{
		{jetstream.StreamConfig{Retention: queue, MaxMsgs: 3}, 2, 5, []string{"max_msgs of stream S is raised from 3 to 5"}},
		{jetstream.StreamConfig{Retention: queue, MaxBytes: 110}, 1, 5, []string{"max_bytes"}},
		{jetstream.StreamConfig{Retention: queue, MaxMsgsPerSubject: 3, Discard: refuse, DiscardNewPerSubject: true}, 2, 5, []string{"max_msgs_per_subject"}},
		{jetstream.StreamConfig{Retention: queue, MaxMsgs: 3, MaxBytes: 110, Discard: refuse}, 2, 5, nil},
		{jetstream.StreamConfig{MaxMsgs: 3}, 2, 5, []string{"raised from 3 to 5"}},
		{jetstream.StreamConfig{MaxMsgs: 3}, 1, 3, nil},
		{jetstream.StreamConfig{MaxMsgs: 3, Discard: refuse}, 2, 5, []string{"refuses writes"}},
	} {
		withFabric(t, func(t *testing.T, s *site) {
			tt.config.Name = "S"
			stream := s.create(tt.config, 0)
			for range 3 {
				s.publish("S.a", "x", nil)
			}
			var read, changed bool
			src := s.source("S")
			src.Client = s.relayed(func(endpoint string, _ *nats.Msg) bool {
				read = read || endpoint == "STREAM.MSG.GET.S" || strings.HasPrefix(endpoint, "CONSUMER.DELETE.S")
				if read && !changed && strings.HasPrefix(endpoint, "STREAM.INFO") {
					changed = true
					for i := range uint64(2) {
						stream.DeleteMsg(t.Context(), tt.removeFrom+i)
						s.publish("S.a", "x", nil)
					}
				}
				return false
			})

			s.loseAndRestore(s.save(src))
			s.wantWarnings(tt.warnings...)
			s.server.Restart() // a server also applies the limits when it starts
			if got := siteOn(t, s.server).info("S").State.Messages; got != tt.want {
				t.Errorf("with %+v, the stream has %d messages, want %d", tt.config, got, tt.want)
			}
		})
	}
}

func TestExpiredMessagesHoldsAndPlacements(t *testing.T) {
	natstest.Medium(t)
	withFabric(t, func(t *testing.T, s *site) {
		s.create(jetstream.StreamConfig{
			Name: "S", MaxAge: time.Minute, AllowMsgTTL: true, Placement: &jetstream.Placement{Cluster: "lost"},
			MaxBytes: 1000, Metadata: map[string]string{streamhold.Key: streamhold.Format("a", 5000)},
		}, 1)
		for _, ttl := range []string{"10", "10s", "never"} {
			s.publish("S.a", "", nats.Header{server.JSMessageTTL: {ttl}})
		}
		file := s.save(s.source("S"))
		for i, want := range []uint64{0, 2, 3} {
			f := open(t, file)
			if got := f.Expired(f.Stream("S")); got != want {
				t.Errorf("after %d s, %d messages have expired, want %d", 40*i, got, want)
			}
			time.Sleep(40 * time.Second)
		}

		s.loseAndRestore(file)
		s.wantWarnings("without its placement")
		if got := s.info("S").Config.Int("max_bytes"); got != 5000 {
			t.Errorf("max_bytes is %d, want the 5000 from before the hold", got)
		}
	})
}

func TestArchiveKeepsMessagesWhoseTTLHasPassed(t *testing.T) {
	natstest.Long(t)
	withFabric(t, func(t *testing.T, s *site) {
		origin := &jetstream.StreamSource{Name: "ORIGIN"}
		s.create(jetstream.StreamConfig{Name: "ORIGIN", AllowMsgTTL: true}, 0)
		s.create(jetstream.StreamConfig{Name: "MIRROR", Mirror: origin}, 0)
		s.create(jetstream.StreamConfig{Name: "SOURCED", Sources: []*jetstream.StreamSource{origin}}, 0)
		for _, ttl := range []string{"10s", "30", "24h", "never"} {
			s.publish("ORIGIN.a", "", nats.Header{server.JSMessageTTL: {ttl}})
		}
		time.Sleep(5 * time.Second)
		file := s.save(s.source("ORIGIN", "MIRROR", "SOURCED"))
		time.Sleep(10 * time.Second)

		f := open(t, file)
		s.loseAndRestore(file)
		for _, name := range []string{"MIRROR", "SOURCED"} {
			if got := f.Expired(f.Stream(name)); got != 0 {
				t.Errorf("%d messages of %s count as expired, want none", got, name)
			}
			var got []string
			for _, m := range s.messages(name, 0) {
				got = append(got, headerValue(m.Header, "Nats-TTL")+"/"+headerValue(m.Header, "Orig-TTL"))
			}
			if want := []string{"/10s", "/30", "24h/", "never/"}; !slices.Equal(got, want) {
				t.Errorf("%s has the headers Nats-TTL/Orig-TTL %q, want %q", name, got, want)
			}
		}
		if got := s.info("ORIGIN").State.FirstSeq; got == 1 {
			t.Error("the origin has its expired message again, want it dropped")
		}
	})
}

// Only a replicated consumer reports a floor of 0 until its first acknowledgement.
func TestReplicatedConsumersKeepTheirStart(t *testing.T) {
	natstest.Long(t)
	cluster := natstest.StartCluster(t, 3)
	old := newSite(t, cluster.Connect(), fabric.Config{URL: cluster.URL()})
	old.createFabric()
	stream := old.create(jetstream.StreamConfig{Name: "S", Replicas: 3}, 5)
	natstest.Eventually(t, "all replicas to have the messages", func() bool {
		lags := func(p *jetstream.PeerInfo) bool { return !p.Current || p.Lag > 0 }
		return !slices.ContainsFunc(natstest.Must(stream.Info(old.ctx()))(t).Cluster.Replicas, lags)
	})

	starts := map[string]uint64{} // the sequence after which each consumer must begin
	for _, cfg := range []jetstream.ConsumerConfig{
		{Durable: "all"},
		{Durable: "new", DeliverPolicy: jetstream.DeliverNewPolicy},
		{Durable: "last", DeliverPolicy: jetstream.DeliverLastPolicy},
		{Durable: "time", DeliverPolicy: jetstream.DeliverByStartTimePolicy, OptStartTime: new(time.Now())},
		{Durable: "sequence", DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: 3},
	} {
		starts[cfg.Durable] = natstest.Must(stream.CreateConsumer(old.ctx(), cfg))(t).CachedInfo().Delivered.Stream
	}
	busy := natstest.Must(stream.CreateConsumer(old.ctx(), jetstream.ConsumerConfig{Durable: "busy", DeliverPolicy: jetstream.DeliverLastPolicy}))(t)
	natstest.Eventually(t, "the first delivery", func() bool {
		_, err := busy.Next() // has no responder until the consumer's subscription has propagated
		return err == nil
	})
	starts["busy"] = 0 // the server no longer reports its start
	old.publish("S.a", "new", nil)
	file := old.save(old.source("S"))

	bubble(t, func(t *testing.T, server *natstest.Server) {
		s := siteOn(t, server)
		s.loseAndRestore(file)
		s.wantWarnings("consumer busy of stream S")
		for name, start := range starts {
			m := natstest.Must(natstest.Must(s.js.Consumer(s.ctx(), "S", name))(t).Next())(t)
			if got := natstest.Must(m.Metadata())(t).Sequence.Stream; got != start+1 {
				t.Errorf("consumer %s begins at message %d, want %d", name, got, start+1)
			}
		}
	})
}

func TestFirstRevision(t *testing.T) {
	now := time.UnixMicro(1000)
	for _, tt := range []struct{ lastSeq, lastTime, want uint64 }{
		{lastSeq: 10, lastTime: 900, want: 1000},
		{lastSeq: 5000, lastTime: 900, want: 5100},  // raised ahead of the clock
		{lastSeq: 5000, lastTime: 6000, want: 5001}, // the clock is behind
	} {
		if got := firstRevision(&Stream{LastSeq: tt.lastSeq, LastTime: time.UnixMicro(int64(tt.lastTime))}, now); got != tt.want {
			t.Errorf("got %d for %+v", got, tt)
		}
	}
}
