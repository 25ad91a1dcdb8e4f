package consume

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Later releases read these records, so their fields keep their names.
func TestGoldenLevel4(t *testing.T) {
	g := natstest.OpenGolden(t, "level4/consume.txt")
	inBucket := cursor{Stream: "ORDERS", KeyToken: 2, Seq: 111, PID: "a"}
	inOutput := inBucket
	inBucket.Skips, inBucket.Skipped = 3, &skipList{Seqs: []uint64{5, 9}, Unlisted: 2}
	inOutput.SkipChanges = []skipChange{{Seq: 9}, {Seq: 5, Removed: true}}
	for name, record := range map[string]any{
		"cursor":        inBucket,
		"output-cursor": mark{cursor: inOutput, Nonce: "n", Group: "g"},
		"output-claim":  outputClaim{"g", "BILLS", "bills.progress"},
		"start":         start{Partitions: fewPartitions, Seq: 40, LastAt: time.Date(2026, 12, 24, 18, 0, 0, 0, time.UTC), Stream: "ORDERS", KeyToken: 2},
	} {
		g.JSON(name, natstest.Must(json.Marshal(record))(t))
	}
}
