package status

import (
	"strings"
	"testing"
	"time"
	"unicode"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
)

var fuzzTime = time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)

func checkPrintableProblems(t *testing.T, f *Fabric) {
	t.Helper()
	for _, p := range f.Problems {
		if text := p.Text + p.Fix + p.Next; strings.ContainsFunc(text, unicode.IsControl) {
			t.Errorf("the problem %s is %q, want no control characters", p.Code, text)
		}
	}
}

// Whatever the records of a consumer group say, its problems are safe to print, and its backlog is
// no larger than its stream.
func FuzzConsumerRecords(f *testing.F) {
	f.Add(
		[]byte(`{"pid":"a","inc":1,"group":"g","stream":"S","stuck_keys":-1,"partitions":-1,"stuck":[{"key":"k","attempts":9}],"failing":{"error":"\u001b"}}`),
		[]byte(`{"partitions":64,"stream":"S"}`),
		[]byte(`{"stream":"S","partitions":64,"seq":18446744073709551615,"open":[{"key":"k","seqs":[1],"waiting":18446744073709551615}]}`),
	)
	f.Fuzz(func(t *testing.T, report, start, cursor []byte) {
		fab := &Fabric{
			Time: fuzzTime, Members: []Member{{PID: "a", Incarnation: 1}},
			Groups: []Group{{Name: "g", Members: []Holder{{PID: "a"}}}},
		}
		fab.Streams = fab.streamsOf([]kv.Entry{{Key: consumerecord.ReportKey("a", "g"), Value: report}})
		fab.checkStreams()

		g, ok := consumerecord.ParseGroup("g", []kv.Entry{
			{Key: consumerecord.StartKey("g"), Value: start}, {Key: consumerecord.CursorKey("g", 0), Value: cursor},
		})
		if ok {
			idle := Stream{Name: g.Start.Stream, Group: "g"}
			info := &jetstream.StreamInfo{State: jetstream.StreamState{Msgs: 5, FirstSeq: 6, LastSeq: 10}}
			idle.setBacklog(&storedProgress{Group: g, idle: true}, info, nil, fab.Time)
			if idle.Behind > info.State.Msgs {
				t.Errorf("backlog = %d, want at most %d", idle.Behind, info.State.Msgs)
			}
			fab.checkIdleStream(&idle, &Group{Name: "g"})
		}
		checkPrintableProblems(t, fab)
	})
}

// Whatever times and counts the record of a job has, the job has a result, and its problems are
// safe to print.
func FuzzJobStatus(f *testing.F) {
	f.Add([]byte(`{"runs":[{"began":"2026-01-01T03:00:00Z","ended":"2026-01-01T03:01:00Z","attempt":1,"failure":"exit code 1","by":"h"}]}`))
	f.Add([]byte(`{"period":-1,"pauses":[{"for":-1}],"runs":[{"began":"2026-01-01T03:00:00Z","attempt":-1},{"began":"2026-01-01T03:00:00Z"}]}`))
	f.Add([]byte(`{"period":1,"runs":[{"began":"0001-01-01T00:00:01Z","attempt":1},{"began":"9999-01-01T00:00:00Z","attempt":2000000000}]}`))
	f.Add([]byte(`{"since":"2026-01-01T00:00:00Z","next":"2026-01-01T03:00:00Z","schedule":"x","runs":null,"older_failures":[{}]}`))
	f.Fuzz(func(t *testing.T, value []byte) {
		stored, err := electionrecord.ParseJob[election.Job](value)
		if err != nil {
			return
		}
		fab := &Fabric{Time: fuzzTime, Jobs: []Job{jobOf("backup", summarizeJob(&stored), "", fuzzTime)}}
		if fab.Jobs[0].Result == "" {
			t.Errorf("%s has no result", value)
		}
		fab.checkJobs()
		checkPrintableProblems(t, fab)
	})
}
