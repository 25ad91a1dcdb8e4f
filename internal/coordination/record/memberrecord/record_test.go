package memberrecord

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestGolden(t *testing.T) {
	g := natstest.OpenGolden(t, "level5/member_record.txt")
	want := Record{
		Key: Key("g1", "a"), PID: "a", Inc: 1 << 50, Acked: 7, RejoinMS: 30000, Gone: true, Since: time.Date(2026, 12, 21, 10, 30, 0, 123456789, time.UTC),
		Workers: 2, Passive: true, Idle: true, Weight: 3, Zone: "eu", Kind: "sticky", Parts: 9, Membership: 5,
	}
	stored := g.JSON("member", natstest.Must(json.Marshal(want))(t))
	if got, ok := Parse(kv.Entry{Key: want.Key, Value: stored}); !ok || got != want {
		t.Errorf("the record is read as %+v, %v, want %+v", got, ok, want)
	}
}

func TestParseRefusesForeignRecords(t *testing.T) {
	for _, value := range []string{
		``,
		`not JSON`,
		`{"key":"g.other.a","pid":"a","inc":7}`,
		`{"key":"g.g1.a","pid":"b","inc":7}`,
		`{"key":"g.g1.a","pid":"a"}`,
		`{"key":"g.g1.a","pid":"a","inc":7,"zone":"` + strings.Repeat("z", 65) + `"}`,
	} {
		if got, ok := Parse(kv.Entry{Key: Key("g1", "a"), Value: []byte(value)}); ok {
			t.Errorf("%s is read as %+v, want a refusal", value, got)
		}
	}
}
