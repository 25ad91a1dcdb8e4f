package backup

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestCopyOrder(t *testing.T) {
	stream := func(name, settings string) *Stream {
		s := &Stream{Name: name}
		natstest.Check(t, json.Unmarshal([]byte(`{"retention":"limits"`+settings+"}"), &s.Config))
		return s
	}
	join := func(streams []*Stream) (text string) {
		for _, s := range streams {
			text += " " + s.Name
		}
		return text
	}
	streams := []*Stream{
		stream("bucket", ""), stream("out", ""), stream("queue", `,"retention":"workqueue"`),
		stream("mirror", `,"mirror":{"name":"sourced"}`), stream("sourced", `,"sources":[{"name":"in"}]`), stream("in", ""),
	}
	inputs := map[string][]string{"out": {"omitted", "out"}, "omitted": {"mirror"}}

	o := newCopyOrder(streams, inputs)
	if got, want := join(o.originsFirst), " bucket in sourced mirror out queue"; got != want {
		t.Errorf("the manifest has%s, want%s", got, want)
	}
	if got, want := join(o.finalPasses()), " queue bucket out mirror sourced queue in"; !strings.HasSuffix(got, want) {
		t.Errorf("the passes are%s, want them to end with%s", got, want)
	}
	if o.cycle != "" {
		t.Errorf("found a cycle at %s, want none", o.cycle)
	}

	inputs["in"] = []string{"out"}
	if newCopyOrder(streams, inputs).cycle == "" {
		t.Error("found no cycle, want one")
	}
}

func TestBackupWithFaultyReplies(t *testing.T) {
	natstest.Medium(t)
	const noMessage = `{"error":{"code":404,"err_code":10037}}`
	for _, tt := range []struct {
		name            string
		retention       jetstream.RetentionPolicy
		endpoint, reply string // an empty reply is not sent
		times           int
		warnings        []string
		failure         string
	}{
		{name: "a lost creation", endpoint: "CONSUMER.CREATE.S", times: 2},
		{name: "a lost pull", endpoint: "CONSUMER.MSG.NEXT.S", times: 2},
		{name: "no leader of the bucket", endpoint: "STREAM.INFO." + bucketStream, reply: `{"error":{"code":503,"err_code":10008}}`, times: 30},
		{name: "a stale read", retention: jetstream.WorkQueuePolicy, endpoint: "STREAM.MSG.GET.S", reply: noMessage, times: 1},
		{name: "lost messages", retention: jetstream.WorkQueuePolicy, endpoint: "STREAM.MSG.GET.S", reply: noMessage, times: 2, failure: "0 of its 20"},
		{name: "a consumer's election", endpoint: "CONSUMER.LIST.S", reply: `{"total":1,"missing":["c"]}`, times: 3},
		{name: "a silent consumer", endpoint: "CONSUMER.LIST.S", reply: `{"total":1,"missing":["c"]}`, times: 1e6, warnings: []string{"not in the backup: c"}},
		{name: "a silent reader of a group", endpoint: "CONSUMER.LIST.S", reply: `{"total":1,"missing":["fab-1x-r0"]}`, times: 1e6},
		{name: "a queue's silent consumer", retention: jetstream.WorkQueuePolicy, endpoint: "CONSUMER.LIST.S", reply: `{"total":1,"missing":["c"]}`, times: 1e6, failure: "stream S"},
		{name: "an old server", endpoint: "INFO", reply: `{"api":{"level":4}}`, times: 1, warnings: []string{"2.15"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withFabric(t, func(t *testing.T, s *site) {
				s.create(jetstream.StreamConfig{Name: "S", Retention: tt.retention}, 20)
				src := s.source("S")
				left := tt.times
				src.Client = s.relayed(func(endpoint string, m *nats.Msg) bool {
					if left == 0 || !strings.HasPrefix(endpoint, tt.endpoint) {
						return false
					}
					left--
					if tt.reply != "" {
						m.Respond([]byte(tt.reply))
					}
					return true
				})

				saved, err := src.Save(natstest.Within(t, time.Minute), io.Discard)
				if tt.failure != "" {
					if !strings.Contains(fmt.Sprint(err), tt.failure) {
						t.Errorf("got %v, want an error with %q", err, tt.failure)
					}
					return
				}
				natstest.Check(t, err)
				if got := saved.Stream("S").Messages; got != 20 {
					t.Errorf("copied %d messages, want 20", got)
				}
				s.wantWarnings(tt.warnings...)
			})
		})
	}
}

func TestConsumersChangeWhileTheyAreListed(t *testing.T) {
	natstest.Long(t)
	const (
		withOld = `{"total":2,"missing":["a"],"consumers":[{"name":"old","config":{"durable_name":"old"}}]}`
		withNew = `{"total":2,"missing":["b"],"consumers":[{"name":"new","config":{"durable_name":"new"}}]}`
	)
	for _, tt := range []struct {
		name      string
		retention jetstream.RetentionPolicy
		lists     []string // the replies before the server's own, which has the consumer "final"
		want      string
	}{
		{name: "a younger consumer is not awaited", lists: []string{withOld, withNew}, want: "new"},
		{name: "a queue awaits it", retention: jetstream.WorkQueuePolicy, lists: []string{withOld, withNew}, want: "final"},
		{name: "one that has replied before is awaited", lists: []string{withOld, `{"total":1,"missing":["old"]}`}, want: "final"},
		{name: "the first list is incomplete", lists: []string{`{"total":2}`, withNew}, want: "final"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withFabric(t, func(t *testing.T, s *site) {
				stream := s.create(jetstream.StreamConfig{Name: "S", Retention: tt.retention}, 0)
				natstest.Must(stream.CreateConsumer(s.ctx(), jetstream.ConsumerConfig{Durable: "final"}))(t)
				src := s.source("S")
				src.Client = s.relayed(func(endpoint string, m *nats.Msg) bool {
					if endpoint != "CONSUMER.LIST.S" || len(tt.lists) == 0 {
						return false
					}
					m.Respond([]byte(tt.lists[0]))
					tt.lists = tt.lists[1:]
					return true
				})

				if got := open(t, s.save(src)).Stream("S").Consumers; len(got) != 1 || got[0].Name != tt.want {
					t.Errorf("saved the consumers %v, want only %s", got, tt.want)
				}
				s.wantWarnings()
			})
		})
	}
}

func TestBackupAndRestoreWarnOfTiers(t *testing.T) {
	natstest.Long(t)
	for tiers, warnings := range map[string][]string{
		`"R3":{"limits":{"max_storage":-1}}`:                                      {"too small for stream " + bucketStream},
		`"R1":{"limits":{"max_storage":299999999}}`:                               {"too small for stream S"},
		`"R1":{"limits":{"max_storage":-1,"storage_max_stream_bytes":299999999}}`: {"too small for stream S"},
		`"R1":{"limits":{"max_storage":300000000},"reserved_storage":300000000}`:  nil,
	} {
		withFabric(t, func(t *testing.T, s *site) {
			s.create(jetstream.StreamConfig{Name: "S", MaxBytes: 300_000_000}, 1)
			s.client = s.relayed(func(endpoint string, m *nats.Msg) bool {
				return endpoint == "INFO" && m.Respond([]byte(`{"api":{"level":5},"tiers":{`+tiers+"}}")) == nil
			})
			file := s.save(s.source("S"))
			s.wantWarnings(warnings...)
			s.loseAndRestore(file)
			s.wantWarnings(warnings...)
		})
	}
}

func TestCopyEndsAtACommit(t *testing.T) {
	natstest.Medium(t)
	withFabric(t, func(t *testing.T, s *site) {
		s.create(jetstream.StreamConfig{Name: "S", AllowAtomicPublish: true}, 0)
		natstest.PublishMsg(t, s.client.Conn, &nats.Msg{Subject: "S.a", Header: nats.Header{server.JSBatchId: {"b"}, server.JSBatchSeq: {"1"}}})
		s.publish("S.a", "", nats.Header{server.JSBatchId: {"b"}, server.JSBatchSeq: {"2"}, server.JSBatchCommit: {"1"}})

		// For a second, the leader has stored only the first message.
		info := s.info("S")
		info.State = streamcopy.State{LastSeq: 1}
		reply := natstest.Must(json.Marshal(info))(t)
		src := s.source("S")
		src.Client = s.relayed(func(endpoint string, m *nats.Msg) bool {
			return endpoint == "STREAM.INFO.S" && time.Since(info.Now) < time.Second && m.Respond(reply) == nil
		})
		if got := open(t, s.save(src)).Stream("S").Messages; got != 2 {
			t.Errorf("copied %d messages of the batch, want 2", got)
		}
	})
}

func TestStreamsOfGroups(t *testing.T) {
	natstest.Medium(t)
	withFabric(t, func(t *testing.T, s *site) {
		node := s.join("worker")
		defer node.Leave(s.ctx())
		startGroup := func(stream string) {
			if _, err := consume.Join(t.Context(), node, consume.Config{Stream: stream, Group: strings.ToLower(stream), KeyToken: 2}); err != nil {
				t.Error(err)
			}
		}
		for _, name := range []string{"GONE", "HUGE", "LATE", "OTHER"} {
			s.create(jetstream.StreamConfig{Name: name}, 1)
		}
		startGroup("GONE")
		startGroup("HUGE")
		natstest.DeleteStream(t, s.js, "GONE")

		src := s.source()
		src.Omit = []string{"HUGE", "*"}
		var once sync.Once
		src.Client = s.relayed(func(endpoint string, _ *nats.Msg) bool {
			if strings.HasPrefix(endpoint, "CONSUMER.CREATE") {
				once.Do(func() { startGroup("LATE") })
			}
			return false
		})
		f := open(t, s.save(src))
		for name, want := range map[string]bool{"GONE": false, "HUGE": false, "LATE": true, "OTHER": false, mailStream: true} {
			if got := f.Stream(name) != nil; got != want {
				t.Errorf("the backup has %s: %v, want %v", name, got, want)
			}
		}
		s.wantWarnings("GONE")
	})
}
