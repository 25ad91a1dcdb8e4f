package consume

import (
	"context"
	"encoding/json"
	"errors"
	"reflect"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// A group is listed with and without members. It can be deleted only without them. It then leaves no trace, and its name
// starts afresh, with higher tokens.
func TestDeleteGroup(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		cfg, bill := b.billing("atomic")
		cfg.Attempts = 1
		var lastToken atomic.Uint64
		h := func(ctx context.Context, m *Message) error {
			lastToken.Store(m.Token)
			if m.Key == "bad" {
				return errors.New("no")
			}
			return bill(ctx, m)
		}
		operator, g := b.node("operator"), Config{Group: "g"}
		plain := natstest.Must(balance.Join(t.Context(), operator, balance.Config{Group: "plain", Mode: balance.StrictIndex, OnRevoke: func(context.Context, []int) {}}))(t)
		a := b.join("a", cfg, h)
		b.send("bad", "ada")
		time.Sleep(3 * time.Second)
		natstest.Check(t, plain.Put(t.Context(), 0, "start", []byte(`{}`)))
		want := []GroupInfo{{Name: "g", Stream: "ORDERS", KeyToken: 2, Partitions: 64, Members: []fabric.PID{"a"}, Skips: 1, OutputStream: "BILLS", OutputProgress: "bills.progress"}}
		if got, err := ListGroups(t.Context(), operator); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("ListGroups = %+v, %v, want %+v", got, err, want)
		}
		for _, tt := range []struct {
			cfg  Config
			want error
		}{{g, ErrInUse}, {Config{Group: "plain"}, ErrNoGroup}, {Config{Group: "g", Stream: "BILLS"}, ErrMismatch}} {
			if err := DeleteGroup(t.Context(), operator, tt.cfg); !errors.Is(err, tt.want) {
				t.Errorf("DeleteGroup(%s of %q) = %v, want %v", tt.cfg.Group, tt.cfg.Stream, err, tt.want)
			}
		}
		a.stop()
		natstest.Check(t, DeleteGroup(t.Context(), operator, g))
		if got, err := ListGroups(t.Context(), operator); err != nil || len(got) > 0 {
			t.Errorf("ListGroups after DeleteGroup = %+v, %v", got, err)
		}
		f := natstest.Must(status.Read(t.Context(), status.Config{Cluster: "c", Conn: b.js.Conn()}))(t)
		if len(f.Streams) > 0 || slices.ContainsFunc(f.Problems, func(p status.Problem) bool { return p.Group == "g" }) {
			t.Errorf("status still has %+v, with the problems %+v", f.Streams, f.Problems)
		}
		before := lastToken.Load()
		a = b.join("b", cfg, h)
		if time.Sleep(2 * time.Second); lastToken.Load() <= before || b.outputs(a) != 2 {
			t.Errorf("the new group has the token %d after %d, and there are %d outputs, want one of each group", lastToken.Load(), before, b.outputs(a))
		}
	})
}

// All skipped messages that the stream still has are redelivered once, those of a key in order. More are skipped than
// requests can be outstanding.
func TestRetrySkipped(t *testing.T) {
	natstest.Slow(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		const skipped = maxRequests + 20
		cfg, bill := b.billing("atomic")
		cfg.Attempts = 1
		b.publish(skipped, 60)
		b.send("good")
		a := b.join("a", cfg, func(ctx context.Context, m *Message) error {
			if m.Key != "good" {
				return errors.New("503")
			}
			return bill(ctx, m)
		})
		b.await(1)
		time.Sleep(time.Second)
		a.stop()
		operator, g := b.node("operator"), Config{Group: "g"}
		natstest.Check(t, natstest.Stream(t, b.js, "ORDERS").DeleteMsg(t.Context(), 5))
		if got, err := ListSkipped(t.Context(), operator, g); err != nil || len(got) != skipped {
			t.Errorf("ListSkipped has %d messages, %v, want %d", len(got), err, skipped)
		}
		if n, err := RetrySkipped(natstest.Within(t, time.Second), operator, g); n != 0 || !errors.Is(err, ErrPending) {
			t.Errorf("RetrySkipped without a member = %d, %v, want ErrPending", n, err)
		}
		natstest.Check(t, editRequests(t.Context(), inside.Host(operator).Session.Bucket(), "g", func([]consumerecord.Request) ([]consumerecord.Request, error) { return nil, nil }))
		b.join("b", cfg, bill)
		for _, want := range []int{skipped - 1, 0} {
			if n, err := RetrySkipped(natstest.Within(t, time.Minute), operator, g); n != want || err != nil {
				t.Errorf("RetrySkipped = %d, %v, want %d", n, err, want)
			}
		}
		b.await(b.sent - 1)
		b.checkBills(b.sent - 1)
		b.noRepeats()
	})
}

// A group whose first member failed before it joined has only values. They stay deleted if the server crashes afterwards.
func TestDeletedGroupDoesNotReturnAfterServerCrash(t *testing.T) {
	withFixture(t, func(t *testing.T, b *fixture) {
		operator, ctx := b.node("operator"), natstest.Within(t, 5*time.Minute)
		start := func([]byte) ([]byte, error) { return []byte(`{"partitions":64,"stream":"ORDERS"}`), nil }
		natstest.Check(t, bucketOf(operator).Update(ctx, consumerecord.StartKey("g"), 0, start))
		natstest.Check(t, DeleteGroup(ctx, operator, Config{Group: "g"}))
		time.Sleep(3 * time.Second)
		b.s.RestartAsAfterCrash()
		if groups := natstest.Must(ListGroups(ctx, operator))(t); len(groups) > 0 {
			t.Errorf("the deleted group is back: %+v", groups)
		}
	})
}

// Another environment that still runs release 0.21.0 may use the output that the group has left.
func TestDeleteGroupKeepsFormerProgressThatNamesNoFabric(t *testing.T) {
	natstest.Long(t)
	onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
		d.send("ada")
		d.runBriefly("a", Config{Output: d.output()}, billData)
		d.send("ada")
		d.runBriefly("b", Config{Output: Output{Stream: "BILLS", Progress: "bills.second"}}, billData)
		cursor, _ := consumerecord.ParseOutputCursor([]byte(d.stored("bills.progress.*")[0]))
		cursor.Fabric = ""
		theirs := string(natstest.Must(json.Marshal(cursor))(t))
		natstest.Must(d.js.Publish(t.Context(), "bills.progress.0", []byte(theirs)))(t)

		natstest.Check(t, DeleteGroup(natstest.Within(t, time.Minute), d.process("operator").node, Config{Group: "g"}))

		if left := d.stored("bills.progress.*"); !slices.Contains(left, theirs) {
			t.Errorf("DeleteGroup has left the cursors %q, want %q among them", left, theirs)
		}
	})
}

// The operator deletes a group in order to handle its stream again, and also goes back to an output
// that the group had before its last one.
func TestDeleteGroupRemovesTheProgressOfFormerOutputs(t *testing.T) {
	natstest.Long(t)
	onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
		first := Config{Output: d.output()}
		d.send("ada")
		d.runBriefly("a", first, billData)
		d.send("ada")
		d.runBriefly("b", Config{Output: Output{Stream: "BILLS", Progress: "bills.second"}}, billData)
		d.send("ada")
		d.runBriefly("c", Config{Output: Output{Stream: "BILLS", Progress: "bills.third"}}, billData)

		natstest.Check(t, DeleteGroup(natstest.Within(t, time.Minute), d.process("operator").node, Config{Group: "g"}))
		for _, subjects := range []string{"bills.progress.*", "bills.second.*", "bills.third.*"} {
			if left := d.stored(subjects); len(left) > 0 {
				t.Errorf("DeleteGroup has left %d cursors under %s", len(left), subjects)
			}
		}

		d.runBriefly("d", first, billData)
		if got, want := d.stored("bills.of.*"), []string{"0", "1", "2", "0", "1", "2"}; !slices.Equal(got, want) {
			t.Errorf("the outputs are %q, want %q", got, want)
		}
	})
}

// Nobody can purge a sealed stream, so the cursors there must not keep the group alive.
func TestDeleteGroupBesideASealedOutput(t *testing.T) {
	natstest.Long(t)
	for name, later := range map[string][]Config{"its former output": {{}}, "its last output": nil} {
		t.Run(name, func(t *testing.T) {
			onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
				d.send("ada")
				d.runBriefly("a", Config{Output: d.output()}, billData)
				for _, cfg := range later {
					d.runBriefly("b", cfg, ignoreMessage)
				}
				sealed := natstest.Stream(t, d.js, "BILLS").CachedInfo().Config
				sealed.Sealed = true
				natstest.Must(d.js.UpdateStream(t.Context(), sealed))(t)
				operator := d.process("operator").node

				natstest.Check(t, DeleteGroup(natstest.Within(t, time.Minute), operator, Config{Group: "g"}))

				if _, err := ReadGroup(t.Context(), operator, "g"); !errors.Is(err, ErrNoGroup) {
					t.Errorf("ReadGroup = %v, want ErrNoGroup", err)
				}
			})
		})
	}
}
