package recipes

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/fabric/fabrictest"
)

var reminderStream = jetstream.StreamConfig{
	Name: "REMINDERS", Subjects: []string{"later.*", "due.*"}, AllowMsgSchedules: true,
	MaxAge: 90 * 24 * time.Hour, Replicas: 1, // use 3 with a NATS cluster
}
var reminderGroup = consume.Config{Stream: "REMINDERS", Group: "remind", Subjects: []string{"due.*"}}

func remindAt(ctx context.Context, js jetstream.JetStream, id string, at time.Time, data []byte) error {
	if time.Until(at) > reminderStream.MaxAge/2 { // the other half allows for an outage
		return errors.New("the reminder could expire before it is delivered")
	}
	_, err := js.Publish(ctx, "later."+id, data, jetstream.WithScheduleAt(at), jetstream.WithScheduleTarget("due."+id))
	return err
}

// A reminder is handled once, at its time, and a second one with its ID replaces it.
func TestRemindAt(t *testing.T) {
	fabrictest.FakeTime(t, func(t *testing.T) {
		f := fabrictest.New(t)
		js := f.JetStream()
		_, err := js.CreateStream(t.Context(), reminderStream)
		check(t, err)
		at := time.Now().Add(20 * time.Second)
		check(t, remindAt(t.Context(), js, "order-7", at.Add(-10*time.Second), []byte("replaced")))
		check(t, remindAt(t.Context(), js, "order-7", at, []byte("please pay")))
		if err := remindAt(t.Context(), js, "order-7", at.Add(reminderStream.MaxAge), nil); err == nil {
			t.Error("remindAt beyond the stream's age limit = nil, want an error")
		}
		f.RestartServer()

		c, err := consume.Join(t.Context(), f.Join("worker"), reminderGroup)
		check(t, err)
		ctx, cancel := context.WithDeadline(t.Context(), at.Add(10*time.Second))
		defer cancel()
		handled := 0
		err = c.Handle(ctx, func(_ context.Context, m *consume.Message) error {
			handled++
			if got, want := string(m.Data), "please pay"; got != want {
				t.Errorf("the reminder says %q, want %q", got, want)
			}
			if late := time.Since(at); late.Abs() > time.Second {
				t.Errorf("the reminder is %v late, want at most 1s", late)
			}
			return nil
		})
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Handle = %v, want the context's error", err)
		}
		if handled != 1 {
			t.Errorf("%d reminders were handled, want 1", handled)
		}
	})
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
