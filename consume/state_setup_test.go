package consume

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestJoinRefusesAStreamThatCouldLoseStates(t *testing.T) {
	withStates(t, func(t *testing.T, d *deployment) {
		p := d.process("a")
		for want, tune := range map[string]func(*jetstream.StreamConfig){
			"allow_atomic":   func(cfg *jetstream.StreamConfig) { cfg.AllowAtomicPublish = false },
			"allow_msg_ttl":  func(cfg *jetstream.StreamConfig) { cfg.AllowMsgTTL = false },
			"in memory":      func(cfg *jetstream.StreamConfig) { cfg.Storage = jetstream.MemoryStorage },
			"age limit":      func(cfg *jetstream.StreamConfig) { cfg.MaxAge = time.Hour },
			"max_age to 0":   func(cfg *jetstream.StreamConfig) { cfg.MaxAge, cfg.SubjectDeleteMarkerTTL = time.Hour, time.Hour },
			"size limit":     func(cfg *jetstream.StreamConfig) { cfg.MaxBytes = 1 << 20 },
			"lacks subjects": func(cfg *jetstream.StreamConfig) { cfg.Subjects = []string{"bills.progress.*"} },
			"their shapes": func(cfg *jetstream.StreamConfig) {
				cfg.Subjects = []string{"bills.progress.*", "bills.progress.state.*", "bills.progress.check.*"}
			},
		} {
			output := d.stateOutput(tune)
			output.AtLeastOnce = true
			if _, err := p.joinGroup(t, Config{State: true, Output: output}); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), want) {
				t.Errorf("Join = %v, want a ConfigError with %q", err, want)
			}
			natstest.DeleteStream(t, d.js, output.Stream)
		}
	})
}

// A refused handler leaves the group, and does not bind it to states.
func TestWrongHandlerIsRefused(t *testing.T) {
	withStates(t, func(t *testing.T, d *deployment) {
		p := d.process("a")
		for _, tt := range []struct {
			name   string
			state  bool
			handle func(*Consumer) error
		}{
			{"Handle with State", true, func(c *Consumer) error { return c.Handle(t.Context(), ignoreMessage) }},
			{"an unexported field", true, func(c *Consumer) error {
				return c.HandleState(t.Context(), func(context.Context, *Message, *[]struct{ cents int }) error { return nil })
			}},
			{"HandleState without State", false, func(c *Consumer) error { return c.HandleState(t.Context(), countOrder) }},
		} {
			if err := tt.handle(natstest.Must(p.joinGroup(t, Config{State: tt.state}))(t)); !errors.Is(err, ErrConfig) {
				t.Errorf("%s: got %v, want a ConfigError", tt.name, err)
			}
		}

		if _, err := ReadState[total](t.Context(), p.node, Config{Group: "other"}, "ada"); !errors.Is(err, ErrNoGroup) {
			t.Errorf("ReadState of an unknown group = %v, want ErrNoGroup", err)
		}
	})
}

func TestGroupGetsStatesInARollingDeploy(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		old := d.start("old", Config{}, d.record)
		d.publish(4, 4)
		d.await(4)

		// A member without states joins before they exist, and gets partitions only afterwards.
		late := natstest.Must(d.process("late").joinGroup(t, Config{}))(t)
		a := d.startWithState("a", Config{}, countOrder)
		old.stop()
		d.publish(8, 4)
		a.awaitTotals(t, 4, 2)
		a.stop()

		d.publish(4, 4)
		if err := late.Handle(natstest.Within(t, time.Minute), d.record); !errors.Is(err, ErrMismatch) {
			t.Errorf("Handle without states = %v, want ErrMismatch", err)
		}
		if _, err := old.joinGroup(t, Config{}); !errors.Is(err, ErrMismatch) {
			t.Errorf("Join without states = %v, want ErrMismatch", err)
		}
		if _, err := old.joinGroup(t, Config{State: true, Output: d.stateOutput()}); !errors.Is(err, ErrMismatch) {
			t.Errorf("Join with another output = %v, want ErrMismatch", err)
		}

		// Releases without states refuse a cursor that names another stream than theirs.
		for part := range consumerecord.DefaultPartitions {
			var cursor struct{ Stream string }
			entry := natstest.Must(bucketOf(old.node).Get(t.Context(), consumerecord.CursorKey("g", part)))(t)
			if err := json.Unmarshal(entry.Value, &cursor); err != nil || cursor.Stream == "ORDERS" {
				t.Errorf("the cursor of partition %d is %s, want one that a member without states refuses", part, entry.Value)
			}
		}
		d.startWithState("b", Config{}, countOrder).awaitTotals(t, 4, 3)
	})
}

func TestLostStatesAreNotReplacedByZero(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		a := d.startWithState("a", Config{}, countOrder)
		d.order("ada", "")
		a.awaitState(t, "ada", total{1})
		time.Sleep(DefaultSaveEvery)

		stream := natstest.Stream(t, d.js, ownStates.Stream).CachedInfo().Config
		natstest.DeleteStream(t, d.js, stream.Name)
		if _, err := d.process("b").joinGroup(t, Config{State: true}); !errors.Is(err, ErrNoStream) {
			t.Errorf("Join = %v, want ErrNoStream", err)
		}

		// Neither the running member nor a new one continues in an empty stream.
		natstest.CreateStream(t, d.js, stream)
		d.order("ada", "")
		time.Sleep(15 * time.Second)
		a.stop()
		d.startWithState("c", Config{}, countOrder)
		time.Sleep(5 * time.Second)
		if got := d.storedStates(ownStates); got != 0 {
			t.Errorf("the stream has %d states, want none", got)
		}
	})
}

func TestEnvironmentsHaveTheirOwnStates(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		d.order("ada", "")
		d.startWithState("a", Config{}, countOrder).awaitState(t, "ada", total{1})

		d.env = "staging"
		d.startWithState("a", Config{}, func(_ context.Context, _ *Message, state *total) error {
			state.Orders += 10
			return nil
		}).awaitState(t, "ada", total{10})
	})
}
