package events_test

import (
	"bytes"
	"io"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/events"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var eventTime = time.Date(2026, 3, 4, 5, 6, 7, 800_000_000, time.FixedZone("", 3600))

func TestEvents(t *testing.T) {
	for _, tt := range []struct {
		ev     events.Event
		object string
		line   string
	}{
		{
			events.Joined{Type: "joined", PID: "web-1", Incarnation: 7, Cluster: "shop", Env: "dev"},
			`{"type":"joined","pid":"web-1","incarnation":7,"cluster":"shop","env":"dev"}`,
			"joined        web-1 in shop/dev, incarnation 7",
		},
		{
			events.NewMessage(&fabric.Message{From: "a", To: "b", ID: 3, Data: []byte("x<y>&\"é")}, false),
			`{"type":"message","from":"a","to":"b","id":3,"broadcast":false,"data":"x<y>&\"é"}`,
			"message       from a, 8 bytes",
		},
		{
			events.NewMessage(&fabric.Message{From: "a", To: fabric.Everyone, ID: 4}, true),
			`{"type":"message","from":"a","to":"*","id":4,"broadcast":true,"data":""}`,
			"message       from a to all, 0 bytes: ",
		},
		{
			events.NewMessage(&fabric.Message{From: "a", To: "b", ID: 5, Data: []byte{0xff, 0}}, true),
			`{"type":"message","from":"a","to":"b","id":5,"broadcast":false,"data_base64":"/wA="}`,
			"message       from a, 2 bytes: /wA= (base64)",
		},
		{
			events.NewMessage(&fabric.Message{From: "a", To: fabric.Everyone, Topic: "t", ID: 6}, false),
			`{"type":"message","from":"a","to":"*","id":6,"broadcast":false,"topic":"t","data":""}`,
			"message       from a to topic t, 0 bytes",
		},
		{
			events.NewLeader("billing", election.Leader{PID: "web-1", Term: 2, Token: 99}),
			`{"type":"leader","name":"billing","pid":"web-1","term":2,"token":99}`,
			"leader        web-1 leads billing, term 2, token 99",
		},
		{
			events.NewLeader("billing", election.Leader{}),
			`{"type":"leader","name":"billing","pid":"","term":0,"token":0}`,
			"leader        billing has no leader",
		},
		{
			events.NewBalanced(balance.Share{First: 3, Workers: 4, Total: 7, Epoch: 12}),
			`{"type":"balanced","first":3,"workers":4,"total":7,"epoch":12}`,
			"balanced      indices 3-6 of 7",
		},
		{
			events.NewBalanced(balance.Share{First: -1, Total: 7}),
			`{"type":"balanced","first":-1,"workers":0,"total":7,"epoch":0}`,
			"balanced      no index of 7",
		},
		{
			events.NewBalanced(balance.Share{First: 2, Workers: 1, Total: 7, Epoch: 1}),
			`{"type":"balanced","first":2,"workers":1,"total":7,"epoch":1}`,
			"balanced      index 2 of 7",
		},
		{events.Node{Type: "left", PID: "a"}, `{"type":"left","pid":"a"}`, "left          a"},
		{
			events.Node{Type: "disconnected", PID: "a", Error: "EOF"},
			`{"type":"disconnected","pid":"a","error":"EOF"}`, "disconnected  a: EOF",
		},
		{
			events.NewChange(fabric.Change{Kind: fabric.Failed, Epoch: 9, Member: fabric.Member{PID: "a", Incarnation: 5, Host: "h"}}, eventTime),
			`{"type":"fail","pid":"a","incarnation":5,"epoch":9,"time":"2026-03-04T04:06:07.8Z"}`,
			"fail          a on h, incarnation 5, epoch 9",
		},
		{events.Server{Type: "ready", URL: "nats://h:1", Version: "2.0"}, `{"type":"ready","url":"nats://h:1"}`, "ready         nats-server 2.0 at nats://h:1"},
		{
			events.Server{Type: "ready", URL: "nats://h:1", Version: "2.0", Context: "/a$b/c.json"},
			`{"type":"ready","url":"nats://h:1","context":"/a$b/c.json"}`,
			"ready         nats-server 2.0 at nats://h:1; others: --context " + advice.Quote("/a$b/c.json"),
		},
		{events.Server{Type: "stopping"}, `{"type":"stopping"}`, "stopping"},
	} {
		var object, line bytes.Buffer
		natstest.Check(t, events.New(&object, false).Emit(tt.ev))
		if got := object.String(); got != tt.object+"\n" {
			t.Errorf("object %q\n  want %q", got, tt.object)
		}
		natstest.Check(t, events.New(&line, true).Emit(tt.ev))
		if got := line.String(); len(got) < 10 || got[10:] != tt.line+"\n" {
			t.Errorf("line %q\nwant a time, two blanks and %q", got, tt.line)
		}
	}
}

type brokenWriter struct{ writes int }

func (b *brokenWriter) Write([]byte) (int, error) { b.writes++; return 0, io.ErrClosedPipe }

func TestEventsStopAtTheFirstFailure(t *testing.T) {
	w := &brokenWriter{}
	e := events.New(w, false)
	for range 3 {
		if err := e.Emit(events.Node{Type: "left"}); err == nil {
			t.Error("emit to a closed pipe: no error")
		}
	}
	if w.writes != 1 {
		t.Errorf("%d writes, want 1", w.writes)
	}
}
