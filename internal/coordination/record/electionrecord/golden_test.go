package electionrecord

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

var goldenTime = time.Date(2027, 3, 1, 3, 0, 0, 0, time.UTC)

// goldenValue checks that record is encoded as the golden file says, and returns the file's bytes.
func goldenValue(t *testing.T, g *natstest.Golden, name string, record any) []byte {
	t.Helper()
	return g.JSON(name, natstest.Must(json.Marshal(record))(t))
}

func TestGoldenLevel4Records(t *testing.T) {
	g := natstest.OpenGolden(t, "level4/election_records.txt")
	follower := FollowerRecord{
		Key: bucketkey.JobFollower("a", "backup"), PID: "a", Inc: 1017, Host: "h1", Job: "backup",
		Schedule: "CRON_TZ=Europe/Berlin 0 3 * * *", Since: goldenTime, Changed: true, Stopped: true,
	}
	stored := goldenValue(t, g, "follower", follower)
	if got, ok := ParseFollower(kv.Entry{Key: follower.Key, Value: stored}); !ok || got != follower {
		t.Errorf("%s is parsed as %+v, %t, want %+v", stored, got, ok, follower)
	}
	if _, ok := ParseFollower(kv.Entry{Key: bucketkey.JobFollower("b", "backup"), Value: stored}); ok {
		t.Errorf("%s is accepted under the key of another process", stored)
	}

	g.Bytes("preemption-key", []byte(bucketkey.ElectionValue("boss", PreemptionValue)))
	preemption := Preemption{PID: "a", Priority: 10, At: goldenTime, ShortTerms: 2, NotBefore: goldenTime.Add(20 * time.Second)}
	if got, ok := ParsePreemption(goldenValue(t, g, "preemption", preemption)); !ok || got != preemption {
		t.Errorf("the preemption is parsed as %+v, %t, want %+v", got, ok, preemption)
	}

	g.Bytes("cancel-request", CancelRequest(1024))
}

func TestGoldenLevel5Records(t *testing.T) {
	g := natstest.OpenGolden(t, "level5/election_records.txt")
	g.Bytes("job-key", []byte(bucketkey.ElectionValue("backup", JobValue)))

	g.Bytes("run-request-key", []byte(bucketkey.ElectionValue("backup", RunRequestValue)))
	lastBegan := goldenTime.Add(time.Nanosecond)
	if got, err := ParseStartRequest(g.Bytes("start-request", StartRequest(lastBegan))); err != nil || !got.Equal(lastBegan) {
		t.Errorf("the request is parsed as %v, %v, want %v", got, err, lastBegan)
	}

	g.Bytes("progress-key", []byte(bucketkey.ElectionValue("backup", ProgressValue)))
	progress := Progress{
		Job: goldenTime, Steps: map[string]FinishedStep{"dump": {json.RawMessage(`"db.sql"`), "v1.2.0"}},
		Notes: map[string]json.RawMessage{"": json.RawMessage("17")},
	}
	if got, err := ParseProgress(goldenValue(t, g, "progress", progress)); err != nil || !reflect.DeepEqual(got, progress) {
		t.Errorf("the progress is parsed as %+v, %v, want %+v", got, err, progress)
	}

	pause := Pause{Since: goldenTime, Until: goldenTime.Add(time.Hour), Reason: "moving the database", By: "ops", Resumed: true}
	key := string(g.Bytes("pause-key", []byte(bucketkey.ElectionValue("backup", PauseValue))))
	entry := natstest.Must(json.Marshal(lease.EntryRecord{Key: key, Token: 1, Text: new(string(goldenValue(t, g, "pause", pause)))}))(t)
	if got, err := ParsePause(kv.Entry{Key: key, Rev: 7, Value: entry}); err != nil || got != pause {
		t.Errorf("the pause is parsed as %+v, %v, want %+v", got, err, pause)
	}

	if name, number, ok := ParseSlot(string(g.Bytes("slot", []byte(SlotElection("backups", 2))))); name != "backups" || number != 2 || !ok {
		t.Errorf("ParseSlot = %q, %d, %t, want slot 2 of backups", name, number, ok)
	}
	var meta map[string]string
	natstest.Check(t, json.Unmarshal(goldenValue(t, g, "limit-meta", LimitMeta("backups", 3, 5)), &meta))
	if name, atMost, ok := ParseLimitMeta(meta); name != "backups" || atMost != 3 || !ok {
		t.Errorf("ParseLimitMeta(%v) = %q, %d, %t, want 3 slots of backups", meta, name, atMost, ok)
	}
}
