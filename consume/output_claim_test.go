package consume

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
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

// crashAfterCommit runs a member with cfg until it has committed the outputs of all messages, and
// cuts it off before it saves that progress in the bucket.
func (d *deployment) crashAfterCommit(pid string, cfg Config) {
	cfg.SaveEvery = time.Hour
	p := d.start(pid, cfg, billData)
	time.Sleep(3 * time.Second)
	p.link.Cut()
	p.stop()
	time.Sleep(2 * deploymentLease)
}

// runBriefly runs a member until it has done what it can, and stops it.
func (d *deployment) runBriefly(pid string, cfg Config, h Handler) {
	p := d.start(pid, cfg, h)
	time.Sleep(3 * time.Second)
	p.stop()
}

// failFrom returns a handler that fails for the messages from a sequence on.
func failFrom(seq uint64) Handler {
	return func(_ context.Context, m *Message) error {
		if m.Sequence >= seq {
			return errors.New("this release is broken")
		}
		return nil
	}
}

// The release with the other output is broken, so it does not get as far as the member that has
// crashed before it. The key has more waiting messages than a cursor lists.
func TestReturnToTheOutputOfACrashedMemberRepeatsNothing(t *testing.T) {
	onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
		former := Config{Output: d.output()}
		other := Config{Output: Output{Stream: "BILLS", Progress: "bills.other"}}
		d.publish(2*minQueuedSeqs, 1)
		d.crashAfterCommit("a", former)
		d.send("bob", "0")
		d.runBriefly("b", other, failFrom(3))

		d.start("c", former, billData)
		time.Sleep(10 * time.Second)

		got := d.stored("bills.of.*")
		for i := range d.sent {
			if !slices.Contains(got, strconv.Itoa(i)) {
				t.Errorf("the output %d is missing", i)
			}
		}
		if len(got) != d.sent {
			t.Errorf("the outputs are %q, want each of %d once", got, d.sent)
		}
	})
}

// checkReplayOutlastsTheReturn lets a group change its output, and calls startOver, after which the
// group must handle both of its messages again. It has not handled the second one yet when it
// returns to the former output, whose cursor covers that message.
func checkReplayOutlastsTheReturn(t *testing.T, startOver func(ctx context.Context, operator *fabric.Node) error) {
	onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
		former := Config{Output: d.output()}
		other := Config{Output: Output{Stream: "BILLS", Progress: "bills.other"}}
		d.send("ada", "ada")
		d.runBriefly("a", former, billData)
		d.runBriefly("b", other, ignoreMessage)
		natstest.Check(t, startOver(natstest.Within(t, time.Minute), d.process("operator").node))
		d.runBriefly("c", other, failFrom(2))

		d.start("d", former, billData)
		time.Sleep(10 * time.Second)

		if got, want := d.stored("bills.of.*"), []string{"0", "1", "1"}; !slices.Equal(got, want) {
			t.Errorf("the outputs are %q, want %q", got, want)
		}
	})
}

func TestResetUnderAnotherOutputOutlastsTheReturn(t *testing.T) {
	natstest.Long(t)
	checkReplayOutlastsTheReturn(t, func(ctx context.Context, operator *fabric.Node) error {
		_, err := ResetGroup(ctx, operator, Config{Group: "g"})
		return err
	})
}

// The cursor that is left in the former output covers sequences that belong to new messages now.
func TestFormerOutputCoversNoMessageOfARecreatedStream(t *testing.T) {
	natstest.Long(t)
	onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
		former := Config{Output: d.output()}
		d.send("ada", "ada")
		d.runBriefly("a", former, billData)
		settings := natstest.Stream(t, d.js, "ORDERS").CachedInfo().Config
		natstest.Check(t, d.js.DeleteStream(t.Context(), "ORDERS"))
		natstest.CreateStream(t, d.js, settings)
		d.send("ada", "ada")
		d.runBriefly("b", Config{}, failFrom(1))

		d.start("c", former, billData)
		time.Sleep(10 * time.Second)

		if got, want := d.stored("bills.of.*"), []string{"0", "1", "2", "3"}; !slices.Equal(got, want) {
			t.Errorf("the outputs are %q, want %q", got, want)
		}
	})
}

// The same holds after a power cut, in which the stream has lost its last two messages.
func TestFormerOutputCoversNoMessageAfterATruncation(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		former := Config{Output: b.bills(nil)}
		run := func(pid string, cfg Config, h Handler) {
			member := b.join(pid, cfg, h)
			time.Sleep(5 * time.Second)
			member.stop()
		}
		b.send("ada")
		putBack := b.copyStream()
		b.send("ada", "ada")
		run("a", former, billData)
		putBack()
		b.send("ada", "ada")
		run("b", Config{}, failFrom(2))

		run("c", former, billData)

		b.checkBills(b.sent)
	})
}

// The cursor that is left in the former output belongs to the deleted group. The deletion misses it
// if the change of the output is not recorded, as after one by release 0.21.0.
func TestFormerOutputCoversNoMessageOfARecreatedGroup(t *testing.T) {
	natstest.Long(t)
	checkReplayOutlastsTheReturn(t, func(ctx context.Context, operator *fabric.Node) error {
		key := consumerecord.FormerOutputPrefix("g") + consumerecord.OutputClaim{Stream: "BILLS", Progress: "bills.progress"}.Fingerprint()
		forget := func([]byte) ([]byte, error) { return nil, nil }
		if err := inside.Host(operator).Session.Bucket().Update(ctx, key, 0, forget); err != nil {
			return err
		}
		return DeleteGroup(ctx, operator, Config{Group: "g"})
	})
}

// The member with the other output has recorded it, and crashes before it saves a cursor. So the
// reset moves the cursors in that output, while those in the bucket still name the former one.
func TestResetAfterACrashUnderAnotherOutputOutlastsTheReturn(t *testing.T) {
	natstest.Long(t)
	onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
		former := Config{Output: d.output()}
		d.send("ada", "ada")
		d.runBriefly("a", former, billData)
		d.crashAfterCommit("b", Config{Output: Output{Stream: "BILLS", Progress: "bills.other"}})
		natstest.Must(ResetGroup(natstest.Within(t, time.Minute), d.process("operator").node, Config{Group: "g"}))(t)

		d.start("c", former, billData)
		time.Sleep(10 * time.Second)

		if got, want := d.stored("bills.of.*"), []string{"0", "1", "0", "1"}; !slices.Equal(got, want) {
			t.Errorf("the outputs are %q, want %q", got, want)
		}
	})
}
