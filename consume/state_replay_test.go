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

func TestRefusedResetAdvisesOnlyAPurgeThatLosesNothing(t *testing.T) {
	natstest.Medium(t)
	deleteMessage := func(seq uint64) func(*deployment, *stateMember) {
		return func(d *deployment, _ *stateMember) {
			natstest.Check(d.t, natstest.Stream(d.t, d.js, "ORDERS").DeleteMsg(d.t.Context(), seq))
		}
	}
	for name, tt := range map[string]struct {
		prepare func(*deployment, *stateMember)
		start   Start
		want    string
		purge   bool
	}{
		"a whole replay":            {want: "--from start", purge: true},
		"a partial replay":          {start: Start{Sequence: 5}, want: "lack the 4 messages before"},
		"the first message is gone": {prepare: deleteMessage(1), want: "lack the 1 of 6 messages"},
		"a later message is gone":   {prepare: deleteMessage(3), want: "lack the 1 of 6 messages"},
		"a state was imported": {want: "imported", prepare: func(d *deployment, a *stateMember) {
			natstest.Must(d.js.Publish(d.t.Context(), consumerecord.StateSubject(ownStates.Progress, "old"), []byte(`{"Orders":9}`)))(d.t)
			d.publish(2, 2)
			a.awaitTotals(d.t, 2, 4)
		}},
		"the stream was recreated": {want: "an earlier stream", prepare: func(d *deployment, a *stateMember) {
			natstest.DeleteStream(d.t, d.js, "ORDERS")
			d.create()
			d.publish(2, 2)
			a.awaitTotals(d.t, 2, 4)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withStates(t, func(t *testing.T, d *deployment) {
				a := d.startWithState("a", Config{}, countOrder)
				d.publish(6, 2)
				a.awaitTotals(t, 2, 3)
				if tt.prepare != nil {
					tt.prepare(d, a)
				}
				a.stop()

				_, err := PlanReset(t.Context(), a.process.node, Config{Group: "g", Start: tt.start})

				if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), tt.want) {
					t.Fatalf("PlanReset = %v, want a ConfigError with %q", err, tt.want)
				}
				if got := strings.Contains(err.Error(), "stream purge"); got != tt.purge {
					t.Errorf("PlanReset = %v, want a purge advised: %t", err, tt.purge)
				}
			})
		})
	}
}

func TestReplayDeadline(t *testing.T) {
	now := time.Now()
	for maxAge, want := range map[time.Duration]string{
		0:         "",
		time.Hour: " before the stream's first message expires in 40m0s",
	} {
		progress := groupProgress{stream: &jetstream.StreamInfo{
			Config: jetstream.StreamConfig{MaxAge: maxAge}, State: jetstream.StreamState{FirstTime: now.Add(-20 * time.Minute)}, TimeStamp: now,
		}}
		if got := progress.replayDeadline(); got != want {
			t.Errorf("with a MaxAge of %v, replayDeadline = %q, want %q", maxAge, got, want)
		}
	}
}
