package consume

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// Later releases read these records, so their fields keep their names.
func TestGoldenLevel4(t *testing.T) {
	g := natstest.OpenGolden(t, "level4/consume.txt")
	inBucket := cursor{Stream: "ORDERS", KeyToken: 2, Seq: 111, PID: "a"}
	inOutput := inBucket
	inBucket.Skips, inBucket.Skipped = 3, &skipList{Seqs: []uint64{5, 9}, Unlisted: 2}
	inOutput.SkipChanges = []skipChange{{Seq: 9}, {Seq: 5, Removed: true}}
	for name, record := range map[string]any{
		"cursor":            inBucket,
		"output-cursor":     outputCursor{cursor: inOutput, Nonce: "n", Group: "g"},
		"delta-cursor":      outputCursor{cursor: cursor{Stream: "ORDERS" + deltaSuffix, Seq: 111, Upto: 833}, Nonce: "n", Base: 40, Dropped: []int{0, 7}},
		"recovering-cursor": cursor{Stream: "ORDERS", Busy: true, Recovering: true},
		"stuck-redelivery":  cursor{Stream: "ORDERS", Seq: 111, StuckRedeliveries: []Stuck{{Key: "ada", Sequence: 5, Attempts: 1, Waiting: 3}}},
		"output-claim":      outputClaim{"g", "BILLS", "bills.progress"},
		"start":             startRecord{Partitions: defaultPartitions, Seq: 40, LastAt: time.Date(2026, 12, 24, 18, 0, 0, 0, time.UTC), Stream: "ORDERS", KeyToken: 2},
	} {
		g.JSON(name, natstest.Must(json.Marshal(record))(t))
	}
}

// Later releases read these records, so their fields keep their names.
func TestGolden(t *testing.T) {
	g := natstest.OpenGolden(t, "level3/consume.txt")
	at := time.Date(2026, 12, 24, 18, 0, 0, 0, time.UTC)
	stuck := wire.Stuck{Key: "ada", Sequence: 112, Attempts: 7, Crashes: 1, Since: at, Failure: "503", Waiting: 9}
	for name, record := range map[string]any{
		"cursor": cursor{
			Stream: "ORDERS", Created: at, KeyToken: 2, Seq: 111, PID: "a", streamTail: streamTail{900, at}, Skips: 1, Skip: &Skip{5, "orders.eve", "no", 3, at, false},
			Partitions: defaultPartitions, Upto: 833, Blocked: true, Busy: true,
			Pending:  []pendingKey{{"ada", []uint64{112, 212}, true, &straggler{"b", 7, "x"}, keyStatus{6, "503", at, at, 9, 0}}},
			Inflight: []inflightMsg{{112, true, 1, "ada", at, true, true, true, true}}, Retried: []string{"r"},
		}.withSeal(0),
		"start":    startRecord{Partitions: defaultPartitions, Level: 3, Created: at, Seq: 40},
		"requests": []adminRequest{{"r", 112, "ada", at, true, "616461", 1, 0}},
		"receipt":  stragglerResult{true, at, []outputMsg{{"bills.ada", []byte("x")}}},
		"report": wire.Report{
			Key: wire.KeyReport("a", "g"), PID: "a", Inc: 7, Group: "g", Stream: "ORDERS", Behind: 9, Oldest: at, Keys: 1, Stuck: []wire.Stuck{stuck},
			Blocked: 1, InOrder: true, Skips: 1, Skip: &stuck, DeadLetter: "DEAD",
		},
	} {
		g.JSON(name, natstest.Must(json.Marshal(record))(t))
	}
}
