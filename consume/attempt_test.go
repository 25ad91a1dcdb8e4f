package consume

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// failWithoutLimit runs a member without Attempts, until the first message of each key has failed
// at least four times.
func (b *fixture) failWithoutLimit() {
	old := b.join("old", Config{}, func(context.Context, *Message) error { return errors.New("old bug") })
	time.Sleep(3 * time.Second)
	old.stop()
}

func TestFixedHandlerGetsMessagesBeyondItsAttempts(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		b.publish(6, 3)
		b.failWithoutLimit()

		onSkip := func(m *Message, err error) { t.Errorf("message %d was skipped: %v", m.Sequence, err) }
		b.join("new", Config{Attempts: 2, OnSkip: onSkip}, nil)
		b.await(6)
	})
}

// The attempt is not repeated while the dead letter is refused, and the skip has that attempt's error.
func TestMessageBeyondItsAttemptsGetsOnlyOne(t *testing.T) {
	natstest.Medium(t)
	withFixture(t, func(t *testing.T, b *fixture) {
		b.send("ada")
		b.failWithoutLimit()

		b.stream("DEAD", "dead.>")
		skipped := make(chan error, 1)
		cfg := Config{Attempts: 2, DeadLetter: "DEAD", OnSkip: func(_ *Message, err error) { skipped <- err }}
		newBug := errors.New("new bug")
		var calls atomic.Int32
		refusing := make(chan struct{})
		b.join("new", cfg, func(context.Context, *Message) error {
			<-refusing
			calls.Add(1)
			return newBug
		})
		b.stream("DEAD", "elsewhere")
		close(refusing)
		time.Sleep(2 * DefaultMaxBackoff)
		b.stream("DEAD", "dead.>")

		if err := natstest.AwaitWithin(t, time.Minute, "the skip", skipped); !errors.Is(err, newBug) {
			t.Errorf("the reason for the skip = %v, want %v", err, newBug)
		}
		if got := calls.Load(); got != 1 {
			t.Errorf("the handler was called %d times, want 1", got)
		}
	})
}
