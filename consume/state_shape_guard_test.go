package consume

import (
	"context"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"log/slog"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// These are two releases of one program. A message has an amount.
type (
	formerAccount struct{ Cents int }
	laterAccount  struct{ Cents, Points int }
)

func amountOf(m *Message) int {
	n, _ := strconv.Atoi(string(m.Data))
	return n
}

func bookFormer(_ context.Context, m *Message, a *formerAccount) error {
	a.Cents += amountOf(m)
	return nil
}

func bookLater(_ context.Context, m *Message, a *laterAccount) error {
	a.Cents += amountOf(m)
	a.Points += max(amountOf(m), 0) / 100
	return nil
}

// deployBoth runs the former release and then the later one, which gives each key 500 cents and 5
// points. It returns the stopped member.
func (d *deployment) deployBoth(cfg Config, keys ...string) *stateMember {
	d.t.Helper()
	first := d.startWithState("first", cfg, bookFormer)
	time.Sleep(2 * time.Second)
	first.stop()

	later := d.startWithState("later", cfg, bookLater)
	for _, key := range keys {
		d.order(key, "500")
		later.awaitState(d.t, key, laterAccount{500, 5})
	}
	later.stop()
	return later
}

func (m *stateMember) stuckKeys(t *testing.T) []Stuck {
	t.Helper()
	return natstest.Must(ReadLag(natstest.Within(t, time.Minute), m.process.node, Config{Group: "g"}))(t).Stuck
}

func TestRollbackLosesNoField(t *testing.T) {
	natstest.Medium(t)
	onOneAndThreeServers(t, func(t *testing.T, d *deployment) {
		cfg := Config{Attempts: 1}
		d.deployBoth(cfg, "ada", "bob")

		// The former release serves every key whose change drops nothing.
		var lastAttempt atomic.Int64
		book := func(ctx context.Context, m *Message, a *formerAccount) error {
			lastAttempt.Store(int64(m.Attempt))
			return bookFormer(ctx, m, a)
		}
		former := d.startWithState("former", cfg, book)
		d.order("ada", "-500")
		d.order("ada", "30")
		d.order("bob", "7")
		former.awaitState(t, "bob", laterAccount{507, 5})
		time.Sleep(2 * DefaultMaxBackoff)
		if got := lastAttempt.Load(); got != 1 {
			t.Errorf("the retry has the attempt %d, want 1", got)
		}

		// The key stays stuck through a move, also before the next owner has retried it.
		former.stop()
		moved := d.startWithState("moved", cfg, book)
		d.order("bob", "1")
		for range 3 {
			stuck := moved.stuckKeys(t)
			if len(stuck) != 1 || stuck[0].Key != "ada" || !strings.Contains(stuck[0].Failure, "field Points of a later release would be lost: deploy") {
				t.Fatalf("the stuck keys are %+v, want ada with the field and the way out", stuck)
			}
			time.Sleep(2 * time.Second)
		}
		moved.stop()

		again := d.startWithState("again", cfg, bookLater)
		again.awaitState(t, "ada", laterAccount{30, 5})
		time.Sleep(2 * DefaultSaveEvery)
		if stuck := again.stuckKeys(t); len(stuck) != 0 {
			t.Errorf("the stuck keys are %+v, want none", stuck)
		}
	})
}

func TestShapesOutlastTheirGroup(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		cfg := Config{Output: d.stateOutput()}
		later := d.deployBoth(cfg, "ada")
		natstest.Check(t, DeleteGroup(t.Context(), later.process.node, Config{Group: "g"}))

		former := d.startWithState("former", cfg, bookFormer)
		seq := d.order("ada", "-500")
		time.Sleep(3 * time.Second)
		former.awaitState(t, "ada", laterAccount{500, 5})

		// An operator can skip the message. Its redelivery then waits for the later release.
		d.order("ada", "1")
		natstest.Check(t, SkipMessage(t.Context(), later.process.node, Config{Group: "g"}, seq))
		former.awaitState(t, "ada", laterAccount{501, 5})
		d.order("ada", "-1")
		former.awaitState(t, "ada", laterAccount{500, 5})
		_ = RetryMessage(natstest.Within(t, 5*time.Second), later.process.node, Config{Group: "g"}, seq)
		time.Sleep(4 * DefaultMaxBackoff)
		former.awaitState(t, "ada", laterAccount{500, 5})
		former.stop()

		d.startWithState("again", cfg, bookLater).awaitState(t, "ada", laterAccount{0, 5})
	})
}

// The field for unknown JSON frees a stuck key. It must not make its release the newest.
func TestFieldForUnknownJSONEndsTheWait(t *testing.T) {
	natstest.Medium(t)
	type patched struct {
		Cents   int
		Unknown jsontext.Value `json:",embed"`
	}
	withStates(t, func(t *testing.T, d *deployment) {
		d.deployBoth(Config{}, "ada", "bob")
		d.order("ada", "-500")
		a := d.startWithState("patched", Config{}, func(_ context.Context, m *Message, a *patched) error {
			a.Cents += amountOf(m)
			return nil
		})
		a.awaitState(t, "ada", laterAccount{0, 5})
		a.stop()

		d.order("bob", "-500")
		former := d.startWithState("former", Config{}, bookFormer)
		time.Sleep(3 * time.Second)

		former.awaitState(t, "bob", laterAccount{500, 5})
	})
}

func TestNewestReleaseDropsWhatItHasRemoved(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		first := d.startWithState("first", Config{}, bookLater)
		d.order("ada", "500")
		d.order("bob", "500")
		first.awaitState(t, "bob", laterAccount{500, 5})
		first.stop()

		var log strings.Builder // the handler of slog serializes the writes
		removed := d.startWithState("removed", Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}, bookFormer)
		d.order("ada", "-500")
		d.order("bob", "-500")
		removed.awaitState(t, "ada", laterAccount{})
		removed.awaitState(t, "bob", laterAccount{})
		removed.stop()

		if got := strings.Count(log.String(), "field=Points"); got != 1 {
			t.Errorf("the log names the field %d times, want once:\n%s", got, &log)
		}
	})
}

// A member that runs while a restore removes its shape stores the shape again.
func TestLostShapeIsStoredAgain(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		a := d.startWithState("a", Config{}, bookLater)
		time.Sleep(2 * time.Second)
		stream, shapes := natstest.Stream(t, d.js, ownStates.Stream), consumerecord.AllShapes(ownStates.Progress)
		natstest.Check(t, stream.Purge(t.Context(), jetstream.WithPurgeSubject(shapes)))

		a.link.Cut()
		time.Sleep(2 * deploymentLease)
		a.link.Heal()
		time.Sleep(4 * deploymentLease)

		if _, err := stream.GetLastMsgForSubject(t.Context(), shapes); err != nil {
			t.Errorf("reading the shape: %v", err)
		}
	})
}

func TestUnreadableShapeUsesNoAttempt(t *testing.T) {
	natstest.Medium(t)
	withStates(t, func(t *testing.T, d *deployment) {
		natstest.Must(d.js.Publish(t.Context(), "orders.ada.new", []byte("500")))(t)
		first := d.startWithState("first", Config{}, bookLater)
		first.awaitState(t, "ada", laterAccount{500, 5})
		first.stop()
		a := d.startWithState("a", Config{Attempts: 1}, bookFormer)
		time.Sleep(2 * time.Second)

		invalid := natstest.Must(d.js.Publish(t.Context(), ownStates.Progress+".shape.x", json.RawMessage(`{"up":1}`)))(t)
		d.order("ada", "-500")
		time.Sleep(5 * time.Second)
		a.awaitState(t, "ada", laterAccount{500, 5})

		natstest.Check(t, natstest.Stream(t, d.js, ownStates.Stream).DeleteMsg(t.Context(), invalid.Sequence))
		a.awaitState(t, "ada", laterAccount{})
	})
}

func TestHandleStateRefusesAShapeThatTheStreamCannotStore(t *testing.T) {
	withStates(t, func(t *testing.T, d *deployment) {
		type wide struct {
			A, B, C, D, E, F struct{ A, B, C, D, E, F struct{ A, B, C, D int } }
		}
		output := d.stateOutput(func(cfg *jetstream.StreamConfig) { cfg.MaxMsgSize = 3000 })

		err := d.joinWithState("a", Config{Output: output}).HandleState(t.Context(), func(context.Context, *Message, *wide) error { return nil })

		if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "max_msg_size") {
			t.Errorf("HandleState = %v, want a ConfigError that names max_msg_size", err)
		}
	})
}

func TestStoredLostFieldErrorKeepsItsLink(t *testing.T) {
	err := &lostFieldError{key: "ada", field: "Shipping.Address.DeliveryInstructions"}

	got := truncate(err.Error(), maxFailureBytes/2) // as keyQueue.status does

	if want := "docs/streams.md"; !strings.Contains(got, want) {
		t.Errorf("the stored error is %q, want it to contain %q", got, want)
	}
}
