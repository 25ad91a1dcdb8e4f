package election

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/record/actionrecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/streamrecord"
)

// The messages between candidates and leaders, and the record that fences a stream, are encoded as the golden file says.
func TestGoldenLevel1Messages(t *testing.T) {
	g := natstest.OpenGolden(t, "level1/election.txt")
	const token = 1<<50 + 7
	g.Bytes("signal", []byte(routerSignalKind("a")))
	for _, m := range []controlMsg{
		{Op: opStand, Name: "boss", Token: token, Inc: 1 << 50, Priority: 2, Preempt: true},
		{Op: opWithdraw, Name: "boss", Inc: 1 << 50},
		{Op: opRank, Name: "boss", Token: token, Inc: 1 << 50, Rank: 1, Of: 3},
		{Op: opCall, Name: "boss", Token: token},
		{Op: opHandOver, Name: "boss", Token: token, To: "b", ID: "i1"},
		{Op: opResign, Name: "boss", Token: token, ID: "i1"},
		{Op: opRefuse, Name: "boss", ID: "i1", Reason: "no"},
	} {
		checkGolden(t, g, m.Op, m)
	}
	checkGolden(t, g, "stream-fence", streamrecord.Fence{Election: "boss", PID: "a", Term: 4, Token: token, Nonce: "n1"})
}

// The job record, the messages and the claim that level 4 has extended are encoded as the golden file says.
func TestGoldenLevel4Messages(t *testing.T) {
	g := natstest.OpenGolden(t, "level4/election.txt")
	at := time.Date(2027, 3, 1, 3, 0, 0, 0, time.UTC)
	const schedule = "CRON_TZ=Europe/Berlin 0 3 * * *"
	checkGolden(t, g, opCancel, controlMsg{Op: opCancel, Name: "backup", Token: 1024, ID: "i1"})
	checkGolden(t, g, "canceled-run", Run{PID: "a", Began: at, Attempt: 1, Failure: "canceled", Canceled: true})
	g.JSON("candidates", natstest.Must(json.Marshal(waitingMsg{"boss", "i1", []waitingEntry{{"b", 1017, 2}}}))(t))
	g.JSON("deleted-claim", natstest.Must(json.Marshal(lease.ClaimRecord{State: "released", Deleted: true}))(t))
	g.JSON("job", natstest.Must(json.Marshal(jobRecord{Schedule: schedule, Runs: []Run{}, Inherited: at}))(t))
}

// The fields that level 5 has added to a run and to the report in a claim are encoded as the golden file says.
func TestGoldenLevel5Runs(t *testing.T) {
	g := natstest.OpenGolden(t, "level5/job.txt")
	at := time.Date(2027, 3, 1, 3, 0, 0, 0, time.UTC)
	checkGolden(t, g, "run", Run{PID: "a", Began: at, Attempt: 1, Retry: 1, RetryAt: at.Add(time.Hour), Skipped: at.Add(time.Minute), LeftoversKilled: true})
	checkGolden(t, g, "retry-report", lease.JobReport{By: "a", Result: "failed", RetryInMS: 10000})
	checkGolden(t, g, "skip-report", lease.JobReport{By: "a", Skipped: true})
	g.Bytes("resumed-signal", []byte(resumedSignal))
}

// The fields that level 6 has added to a job and to the claim of a service are encoded as the golden
// file says.
func TestGoldenLevel6Health(t *testing.T) {
	g := natstest.OpenGolden(t, "level6/health.txt")
	at := time.Date(2027, 3, 1, 3, 0, 0, 0, time.UTC)
	checkGolden(t, g, "stopped-run", Run{PID: "a", Began: at, Attempt: 1, AskedToStop: true})
	job := Job{Runs: []Run{}, OlderFailures: []Run{{PID: "a", Began: at, Attempt: 1, Failure: "exit code 1"}}}
	g.JSON("failing-job", natstest.Must(json.Marshal(job))(t))
	claim := lease.ClaimRecord{Service: true, Stable: true, EarlierFailure: &lease.Failure{Text: "exit code 1", Count: 3, PID: "a"}}
	g.JSON("service-claim", natstest.Must(json.Marshal(claim))(t))
	checkGolden(t, g, "inherited-failure", lease.Failure{Text: "exit code 1", Count: 3, Inherited: true})
	g.Bytes("cancel-action", []byte(actionrecord.CancelJob))
}

// checkGolden checks that record is encoded and decoded as the golden file says.
func checkGolden[R comparable](t *testing.T, g *natstest.Golden, name string, record R) {
	t.Helper()
	data := natstest.Must(json.Marshal(record))(t)
	var got R
	if err := json.Unmarshal(g.JSON(name, data), &got); err != nil || got != record {
		t.Errorf("%s is read as %+v, %v, want %+v", name, got, err, record)
	}
}
