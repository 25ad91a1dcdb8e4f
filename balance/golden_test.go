package balance

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/record/memberrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// TestGoldenGroupRecords checks that releases agree on the records of a group beside its claim and view.
func TestGoldenGroupRecords(t *testing.T) {
	g := natstest.OpenGolden(t, "level1/balance.txt")
	since := time.Date(2026, 12, 21, 10, 30, 0, 123456789, time.UTC)
	const inc, token, nonce = 1 << 50, 1<<50 + 7, "nOnCe0123456789abcdefg"
	cfg := Config{Group: "g1"}
	zoned := Config{Group: "g1", Zone: "eu", PerZone: true}

	w := memberrecord.Record{
		Key: memberrecord.Key("g1", "a"), PID: "a", Inc: inc, Acked: 7, RejoinMS: 30000, Gone: true, Since: since,
		Workers: 2, Passive: true, Idle: true, Weight: 3, Zone: "eu", Kind: "sticky", Parts: 9, Membership: 5,
	}
	if got, ok := memberrecord.Parse(kv.Entry{Key: w.Key, Value: g.JSON("wish", encoded(t, w))}); !ok || got != w {
		t.Errorf("the member record of level 1 is read as %+v, %v, want %+v", got, ok, w)
	}
	x := eviction{Key: bucketkey.Eviction("g1", "a"), PID: "a", Inc: inc, Since: since, Nonce: nonce, Node: since}
	if got, ok := parseEviction(kv.Entry{Key: x.Key, Value: g.JSON("eviction", encoded(t, x))}); !ok || got != x {
		t.Errorf("the eviction of level 1 is read as %+v, %v, want %+v", got, ok, x)
	}
	for name, key := range map[string]string{"fence": cfg.fenceKey(3), "fence-of-zone": zoned.fenceKey(3)} {
		f, got := fence{Key: key, PID: "a", Inc: inc, Stay: 5, Token: token, Epoch: 8, Nonce: nonce}, fence{}
		if err := json.Unmarshal(g.JSON(name, encoded(t, f)), &got); err != nil || !reflect.DeepEqual(got, f) {
			t.Errorf("the %s of level 1 is read as %+v, %v, want %+v", name, got, err, f)
		}
	}
	g.Bytes("value-key", []byte(valueKey("g1", "cursor")))
}

func TestGoldenPartialRelease(t *testing.T) {
	want := memberrecord.Record{
		Key: memberrecord.Key("g1", "a"), PID: "a", Inc: 1, Failed: true,
		Released: "0-3,7", ReleasedAt: 12, Finishing: "9",
	}
	stored := natstest.OpenGolden(t, "level6/balance.txt").JSON("partial-release", encoded(t, want))
	if got, ok := memberrecord.Parse(kv.Entry{Key: want.Key, Value: stored}); !ok || got != want {
		t.Errorf("the member record is read as %+v, %v, want %+v", got, ok, want)
	}
}

func encoded(t *testing.T, record any) []byte {
	t.Helper()
	return natstest.Must(json.Marshal(record))(t)
}
