package lease

import (
	"testing"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

func TestGoldenUnfencedEntry(t *testing.T) {
	g := natstest.OpenGolden(t, "level4/run_request.txt")
	const payload = "2026-12-21T10:30:00.123456789Z"
	key := string(g.Bytes("key", []byte(bucketkey.ElectionValue("backup", "fabric_run_request"))))
	stored := g.JSON("record", encode(newUnfencedEntry(key, "ops", []byte(payload), "nOnCe0123456789abcdefg")))
	if got, err := ValueOf(kv.Entry{Key: key, Rev: 1 << 50, Value: stored}); err != nil || string(got) != payload {
		t.Errorf("the stored request has the payload %q, %v, want %q", got, err, payload)
	}
}
