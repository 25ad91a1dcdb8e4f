package roster

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// TestGoldenViews compares with the released formats: the record of a view, its announcements, and the reports of
// members that seem to have failed.
func TestGoldenViews(t *testing.T) {
	g, g2 := natstest.OpenGolden(t, "level1/roster.txt"), natstest.OpenGolden(t, "level2/roster.txt")
	since := time.Date(2026, 12, 21, 10, 30, 0, 123456789, time.UTC)
	const inc, token = 1 << 50, 1<<50 + 7
	members := []*Member{
		{PID: "a", Inc: inc, Host: "h1", Since: since, Meta: map[string]string{"zone": "eu"}, NoInbox: true},
		{
			PID: "b", Inc: inc + 1, Since: since,
			Workers: 2, Passive: true, Idle: true, Weight: 3, Zone: "eu", Kind: "sticky", Parts: 9, Membership: 5,
			Slots: "0-3,7", Revoking: "9", RevokedAt: 12, Away: true, Refused: true, Evicted: true, Probation: true, Strikes: 3,
		},
	}
	gone := []Departure{{PID: "c", Inc: inc + 2}, {PID: "d", Inc: inc + 3, Failed: true, By: Unheard, Strikes: 2}}

	v := &View{Key: bucketkey.View("g.g1"), Epoch: 8, Token: token, PID: "a", Kind: "sticky", Units: 12, Members: members, Gone: gone, Nonce: "n1"}
	plain, _ := json.Marshal(v) // as release 0.1.0 stored it
	packed := natstest.Must(v.encodeRecord())(t)
	v.sort()
	for lvl, record := range map[int][]byte{1: g.Bytes("view", plain), 2: g2.Sample("view", packed)} {
		got, err := ParseView(kv.Entry{Key: v.Key, Rev: token, Value: record})
		if err != nil || !reflect.DeepEqual(got, v) {
			t.Errorf("the view of level %d is read as %+v, %v, want %+v", lvl, got, err, v)
		}
	}

	for name, a := range map[string]announcement{
		"step":   {Epoch: 8, Prev: 7, After: token, Token: token, PID: "a", Kind: "sticky", Units: 12, Set: members, Gone: gone},
		"beacon": beaconOf(8, token, "a", map[string]uint64{"b": inc + 1}),
	} {
		got, err := decodeAnnouncement(g.Bytes(name, a.encode()))
		if err != nil || !reflect.DeepEqual(got, a) {
			t.Errorf("the %s of level 1 is read as %+v, %v, want %+v", name, got, err, a)
		}
	}

	r := report{incarnation{"b", inc}, Unheard}
	if got, ok := parseReport(g.Bytes("report", r.encode())); !ok || got != r {
		t.Errorf("the report of level 1 is read as %+v, %v, want %+v", got, ok, r)
	}
}
