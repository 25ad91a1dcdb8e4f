package consume

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// joinAs gives ORDERS a transform with so many partitions, or none, and joins the group g with the
// key of cfg.
func (d *deployment) joinAs(p *process, partitions int, cfg Config) (*stateMember, error) {
	d.t.Helper()
	stream := ordersWith(partitions)
	stream.Replicas = d.replicas
	natstest.UpdateStream(d.t, d.js, stream)

	cfg.Stream, cfg.Group, cfg.State, cfg.Start = "ORDERS", "g", true, Start{New: true}
	c, err := Join(natstest.Within(d.t, time.Minute), p.node, cfg)
	return &stateMember{process: p, Consumer: c}, err
}

func TestNewGroupMayNotGiveStatesOtherKeys(t *testing.T) {
	natstest.Medium(t)
	type settings struct {
		partitions int
		cfg        Config
	}
	wholeOf8, wholeOf32 := settings{8, Config{PartitionToken: 2}}, settings{32, Config{PartitionToken: 2}}
	for name, tt := range map[string]struct {
		before, after settings
		withoutForm   bool // as 0.23.0 stores states
	}{
		"more partitions":                   {before: wholeOf8, after: wholeOf32},
		"more partitions, without a record": {before: wholeOf8, after: wholeOf32, withoutForm: true},
		"a transform, without a record":     {after: wholeOf8, withoutForm: true},
		"a key token, without a record":     {after: settings{0, Config{KeyToken: 2}}, withoutForm: true},
		"another key token":                 {before: settings{0, Config{KeyToken: 2}}, after: settings{0, Config{KeyToken: 3}}},
	} {
		t.Run(name, func(t *testing.T) {
			withStates(t, func(t *testing.T, d *deployment) {
				const keys = 8
				p, group := d.process("a"), Config{Group: "g"}
				runAndDelete := func(s settings) (states map[string]total) {
					m := natstest.Must(d.joinAs(p, s.partitions, s.cfg))(t).run(t, countOrder)
					d.publish(keys, keys)
					time.Sleep(2 * time.Second)
					m.stop()
					states = natstest.Must(ListStates[total](t.Context(), p.node, group))(t)
					natstest.Check(t, DeleteGroup(t.Context(), p.node, group))
					return states
				}
				purge := func(subjects string) {
					natstest.Check(t, natstest.Stream(t, d.js, ownStates.Stream).Purge(t.Context(), jetstream.WithPurgeSubject(subjects)))
				}
				runAndDelete(tt.before)
				if tt.withoutForm {
					purge(consumerecord.KeyFormSubject(ownStates.Progress))
				}

				_, err := d.joinAs(p, tt.after.partitions, tt.after.cfg)
				if !errors.Is(err, ErrMismatch) || !strings.Contains(err.Error(), "would get other keys") {
					t.Fatalf("Join = %v, want ErrMismatch for the keys", err)
				}

				// Both ways out work.
				if states := runAndDelete(tt.before); len(states) != keys {
					t.Errorf("with the former settings, the states are %v, want %d", states, keys)
				}
				purge(consumerecord.AllStates(ownStates.Progress))
				runAndDelete(tt.after)
			})
		})
	}
}

// The oldest states are those of a subject that the stream no longer has.
func TestNewGroupContinuesBesideStatesOfARetiredSubject(t *testing.T) {
	natstest.Medium(t)
	for name, retiredChangesLast := range map[string]bool{"the newest state is current": false, "the newest state is retired too": true} {
		t.Run(name, func(t *testing.T) {
			withStates(t, func(t *testing.T, d *deployment) {
				natstest.UpdateStream(t, d.js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>", "sales.>"}})
				p, cfg := d.process("a"), Config{Stream: "ORDERS", Group: "g", State: true}
				start := func() *stateMember {
					m := &stateMember{process: p, Consumer: natstest.Must(Join(t.Context(), p.node, cfg))(t)}
					return m.run(t, countOrder)
				}
				former := start()
				d.publish(sampledKeys, sampledKeys)
				time.Sleep(2 * time.Second)
				natstest.Must(d.js.Publish(t.Context(), "sales.ada", nil))(t)
				former.awaitState(t, "sales.ada", total{1})
				if retiredChangesLast {
					d.order("late", "")
					former.awaitState(t, "orders.late.new", total{1})
				}
				former.stop()

				natstest.UpdateStream(t, d.js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"sales.>"}})
				natstest.Check(t, DeleteGroup(t.Context(), p.node, Config{Group: "g"}))
				natstest.Must(d.js.Publish(t.Context(), "sales.ada", nil))(t)

				start().awaitState(t, "sales.ada", total{2})
			})
		})
	}
}

func TestKeyThatCannotExistIsRefused(t *testing.T) {
	natstest.Medium(t)
	for name, tt := range map[string]struct {
		keyToken             int
		possible, impossible string
	}{
		"tokens":         {2, "bob", "ada.king"},
		"whole subjects": {0, "orders.bob.new", "bob"},
		"short subjects": {4, "orders.bob.new", "ada.king"},
	} {
		t.Run(name, func(t *testing.T) {
			withStates(t, func(t *testing.T, d *deployment) {
				a := natstest.Must(d.joinAs(d.process("a"), 0, Config{KeyToken: tt.keyToken}))(t).run(t, countOrder)
				time.Sleep(2 * time.Second)
				node, group := a.process.node, Config{Group: "g"}

				for call, f := range map[string]func(key string) error{
					"Consumer.ReadState": func(key string) error { _, err := a.ReadState[total](t.Context(), key); return err },
					"ReadState":          func(key string) error { _, err := ReadState[total](t.Context(), node, group, key); return err },
					"RetryKey":           func(key string) error { return RetryKey(t.Context(), node, group, key) },
				} {
					if err := f(tt.possible); err != nil {
						t.Errorf("%s(%q) = %v, want nil", call, tt.possible, err)
					}
					err := f(tt.impossible)
					if _, ok := errors.AsType[*NameError](err); !ok {
						t.Errorf("%s(%q) = %v, want a NameError", call, tt.impossible, err)
					}
				}
			})
		})
	}
}

// The stored form of the keys is as old as the member that has stored it.
func TestKeyOfAnAddedSubjectCanBeRead(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		a := natstest.Must(d.joinAs(d.process("a"), 0, Config{}))(t).run(t, countOrder)
		time.Sleep(2 * time.Second)
		natstest.UpdateStream(t, d.js, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>", "refunds.>"}})

		if _, err := ReadState[total](t.Context(), a.process.node, Config{Group: "g"}, "refunds.bob"); err != nil {
			t.Errorf("ReadState = %v, want nil", err)
		}
	})
}
