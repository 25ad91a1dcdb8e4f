package status_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// restart replaces the node pid by a new one with the same PID.
func (o *orderStream) restart(pid fabric.PID) {
	o.t.Helper()
	natstest.Check(o.t, o.members[pid].Leave(o.t.Context()))
	o.join(pid)
}

// The warning about lost messages is in the report of the member that noticed them. The next
// process with its PID stores its report under the same key.
func TestLossOutlastsRestartOfItsReporter(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{MaxMsgs: 5})
		o.consume("a", consume.Config{}, succeed)()
		o.publish(20)
		o.consume("a", consume.Config{}, succeed)()

		o.restart("a")
		o.consume("a", consume.Config{}, succeed)
		if got, _ := o.after(time.Second, status.CodeConsumerMessagesLost); got.Lost != 15 {
			t.Errorf("lost = %d, want 15", got.Lost)
		}
		o.dismiss()
		o.after(time.Second)
	})
}

// A member that has the PID of an interrupted reset is not that reset.
func TestInterruptedResetIsNotHiddenByItsPID(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		o := newOrderStream(t, s, jetstream.StreamConfig{})
		o.consume("a", consume.Config{}, succeed)()
		stop := s.Intercept("$KV.fab_shop_production.d.bills.cursor-40", func([]byte) []byte { return nil })
		reset := natstest.Go(func() error {
			_, err := consume.ResetGroup(natstest.Within(t, 2*time.Second), o.members["a"], consume.Config{Group: "bills"})
			return err
		})
		o.after(time.Second) // it is still running
		if natstest.Await(t, "the reset", reset) == nil {
			t.Fatal("the reset was not interrupted")
		}
		stop()

		o.restart("a")
		o.consume("a", consume.Config{}, succeed)
		o.after(time.Second, status.CodeConsumerResetIncomplete)
	})
}
