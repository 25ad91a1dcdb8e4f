package overduerecord

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/coordination/work"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

func TestGolden(t *testing.T) {
	want := New("a", 1017, "h1", []work.Overdue{
		{Kind: work.Election, Name: "billing", Hung: true},
		{Kind: work.Group, Name: "carts", Callback: "OnAssign"},
		{Kind: work.Lock, Name: "order/7"},
	})
	stored := natstest.OpenGolden(t, "level6/overdue.txt").JSON("overdue", natstest.Must(json.Marshal(want))(t))

	if got, ok := Parse(kv.Entry{Key: want.Key, Value: stored}); !ok || !reflect.DeepEqual(got, want) {
		t.Errorf("%s is parsed as %+v, %t, want %+v", stored, got, ok, want)
	}
	if _, ok := Parse(kv.Entry{Key: bucketkey.OverdueWork("b"), Value: stored}); ok {
		t.Error("the record of a is accepted under the key of b")
	}
}

func TestRecordFitsSmallestPayload(t *testing.T) {
	longest := work.Overdue{Kind: work.Lock, Name: strings.Repeat("\x00", 512)}
	r := New("a", 1, "h1", slices.Repeat([]work.Overdue{longest}, 100))
	if got := len(natstest.Must(json.Marshal(r))(t)); got > 15<<10 {
		t.Errorf("the record has %d bytes, want at most 15 KiB", got)
	}
}
