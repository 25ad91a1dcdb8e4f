package consume

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A message is handled twice within the duplicate window. The second handler publishes in another
// order, and more. The stream drops only what it has already.
func TestAtLeastOnceDropsOnlyEqualOutputs(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
		cfg := Config{Output: d.bills(func(cfg *jetstream.StreamConfig) {
			cfg.Replicas = d.replicas
			cfg.AllowAtomicPublish = false
		})}
		cfg.Output.AtLeastOnce = true
		type output struct{ to, data, tenant string }
		handle := func(pid string, outputs ...output) *process {
			p := d.start(pid, cfg, func(_ context.Context, m *Message) error {
				for _, out := range outputs {
					header := nats.Header{"traceparent": {pid}, "tracestate": {pid}, "Tenant": {out.tenant}}
					m.PublishMsg(&nats.Msg{Subject: "bills.of." + out.to, Data: fmt.Append(nil, out.data), Header: header})
				}
				return nil
			})
			time.Sleep(3 * time.Second)
			p.stop()
			return p
		}
		d.send("ada")
		apple := output{"ada", "apple", "1"}

		a := handle("a", apple, apple)
		natstest.Must(ResetGroup(natstest.Within(t, time.Minute), a.node, Config{Group: "g"}))(t)
		handle("b", output{"ada", "pear", "1"}, output{"bob", "apple", "1"}, output{"ada", "apple", "2"}, apple, apple, apple)

		want := []string{"apple", "apple", "pear", "apple", "apple", "apple"}
		if got := d.stored("bills.of.*"); !slices.Equal(got, want) {
			t.Errorf("the outputs are %q, want %q", got, want)
		}
	})
}

// Two environments have a group of one name, and share the stream for dead letters.
func TestDeadLettersOfTwoFabricsAreNoDuplicates(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
		d.output()
		d.send("ada")

		for _, env := range []string{"production", "staging"} {
			d.env = env
			d.start(env, Config{DeadLetter: "BILLS"}, func(context.Context, *Message) error { return ErrPermanent })
		}
		time.Sleep(3 * time.Second)

		if got := d.stored("bills.>"); len(got) != 2 {
			t.Errorf("the dead letters are %q, want two", got)
		}
	})
}
