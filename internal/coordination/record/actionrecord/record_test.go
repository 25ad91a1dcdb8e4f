package actionrecord

import (
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

func TestGoldenRecord(t *testing.T) {
	want := Record{Key: bucketkey.Action, Action: RevokeLock, Name: "order/4711", Detail: "web-1", PID: "ops"}
	stored := natstest.OpenGolden(t, "level5/action.txt").JSON("revoke", want.Encode())
	if got, err := Parse(kv.Entry{Key: want.Key, Value: stored}); err != nil || got != want {
		t.Errorf("%s is parsed as %+v, %v, want %+v", stored, got, err, want)
	}
}

func TestLongTextsAreShortened(t *testing.T) {
	long := strings.Repeat("é", 4000)
	if got := len(Record{Action: RevokeLock, Name: long, Detail: long}.Encode()); got > 3*maxText {
		t.Errorf("the record has %d bytes, want at most %d", got, 3*maxText)
	}
}
