package consume

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

func billData(_ context.Context, m *Message) error {
	m.Publish("bills.of."+m.Key, m.Data)
	return nil
}

// Staging has production's settings. It may neither use, reset nor delete production's progress,
// whether a member or a reset has stored that.
func TestAnotherFabricCannotTakeAnOutput(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
		ctx := natstest.Within(t, time.Hour)
		cfg := Config{Group: "g", Output: d.output()}
		d.send("ada")
		production := d.start("a", cfg, billData)
		d.env = "staging"
		staging := d.start("b", Config{}, ignoreMessage)
		time.Sleep(3 * time.Second)
		production.stop()
		staging.stop()
		checkRefused := func(what string, err error) {
			t.Helper()
			if !errors.Is(err, ErrMismatch) || !strings.Contains(err.Error(), "c/production") {
				t.Fatalf("%s = %v, want ErrMismatch with the owner's name", what, err)
			}
		}

		_, err := staging.joinGroup(t, cfg)
		checkRefused("Join", err)
		_, err = ResetGroup(ctx, staging.node, cfg)
		checkRefused("ResetGroup", err)

		natstest.Must(ResetGroup(ctx, production.node, cfg))(t)
		_, err = staging.joinGroup(t, cfg)
		checkRefused("Join after production's reset", err)

		before := d.stored("bills.progress.*")
		natstest.Check(t, DeleteGroup(ctx, staging.node, cfg))
		if after := d.stored("bills.progress.*"); !slices.Equal(after, before) {
			t.Errorf("DeleteGroup has left %d of production's %d cursors", len(after), len(before))
		}
	})
}

// A release changes Output or drops it, and is rolled back. That happens twice.
func TestReturnToAFormerOutputRepeatsNothing(t *testing.T) {
	natstest.Long(t)
	for name, between := range map[string]Output{
		"from another output": {Stream: "BILLS", Progress: "bills.other"},
		"from no output":      {},
	} {
		t.Run(name, func(t *testing.T) {
			onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
				former := d.output()

				for i, output := range []Output{former, between, former, between, former} {
					d.publish(4, 2)
					p := d.start(string(rune('a'+i)), Config{Output: output}, d.record)
					d.await(d.sent)
					p.stop()
				}

				d.noRepeats()
			})
		})
	}
}

// After the return, the cursor in the output stream is authoritative again: the member commits, and
// is cut off before it saves its progress in the bucket.
func TestCrashAfterReturnToAFormerOutput(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
		cfg := Config{Output: d.output(), SaveEvery: time.Hour}
		run := func(pid string, cfg Config, h Handler) *process {
			d.send("ada")
			p := d.start(pid, cfg, h)
			time.Sleep(3 * time.Second)
			return p
		}
		run("a", cfg, billData).stop()
		run("b", Config{}, ignoreMessage).stop()

		c := run("c", cfg, billData)
		c.link.Cut()
		defer c.link.Heal()
		run("d", cfg, billData)
		time.Sleep(3 * deploymentLease)

		if got, want := d.stored("bills.of.*"), []string{"0", "2", "3"}; !slices.Equal(got, want) {
			t.Errorf("the outputs are %q, want %q", got, want)
		}
	})
}
