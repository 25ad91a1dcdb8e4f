package fabric_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestCapturingStreamCountsOnlyItsRefusalsAsInvalid(t *testing.T) {
	tests := []struct {
		name, subject string
		message       fabric.Message
	}{
		{"a topic", "fab.c.*.g.audit.*", fabric.Message{Topic: "audit"}},
		{"a plain subject", "orders.new", fabric.Message{To: fabric.External, Topic: "orders.new"}},
		{"broadcasts", "fab.c.*.b.*", fabric.Message{To: fabric.Everyone}},
		{"sends", "fab.c.*.u.b.*", fabric.Message{To: "b"}},
	}
	for _, test := range tests {
		natstest.RunBubble(t, test.name, func(t *testing.T, s *natstest.Server) {
			a, _, b := joinTwo(t, s)
			logHandled(t, b)
			natstest.CreateStream(t, natstest.JetStream(t, s.Connect()), jetstream.StreamConfig{Name: "audit", Subjects: []string{test.subject}, MaxMsgSize: 500})

			for want, size := range []int{10, 1000} { // the stream refuses the second
				test.message.Data = make([]byte, size)
				mustSendMsg(t, t.Context(), a, &test.message)
				time.Sleep(time.Second)

				if got := a.Stats().Invalid; got != uint64(want) {
					t.Errorf("after %d bytes, Invalid = %d, want %d", size, got, want)
				}
			}
		})
	}
}
