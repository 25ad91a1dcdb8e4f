package fabric_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// mailStream returns how the mail stream is set up.
func mailStream(t *testing.T, s *natstest.Server) (jetstream.JetStream, jetstream.StreamConfig) {
	t.Helper()
	js := natstest.JetStream(t, s.Connect())
	return js, natstest.Stream(t, js, "fab_c_production_mail").CachedInfo().Config
}

// muteMail has the mail stream store what comes and answer nothing.
func muteMail(t *testing.T, s *natstest.Server, mute bool) {
	t.Helper()
	js, cfg := mailStream(t, s)
	cfg.NoAck, cfg.Duplicates = mute, time.Minute
	cfg.MaxAge = 0 // the server takes the time for an update from outside the bubble, and all mail would be too old
	natstest.UpdateStream(t, js, cfg)
}

// A broadcast whose messages are not acknowledged takes no longer than one message, and
// repeats all of them together.
func TestMailBroadcastWithoutAnswers(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		mustPost(t, a, "a", "makes the stream")
		const count = 20
		var pids []fabric.PID
		for i := range count {
			pids = append(pids, fabric.PID(fmt.Sprintf("r%d", i)))
		}
		natstest.Check(t, fabric.CreateMailboxes(t.Context(), fabric.Config{Cluster: "c", NATS: s.Link().Options()}, pids...))
		muteMail(t, s, true)
		began := time.Now()
		err := a.SendMsg(t.Context(), &fabric.Message{To: fabric.Everyone, Mode: fabric.Durable})
		if took := time.Since(began); !errors.Is(err, fabric.ErrUnknownOutcome) || took > 2*fabric.DefaultRequestTimeout {
			t.Errorf("it took %v: %v", took, err)
		}

		ended := natstest.Go(func() error {
			return a.SendMsg(t.Context(), &fabric.Message{To: fabric.Everyone, Mode: fabric.Durable})
		})
		time.Sleep(500 * time.Millisecond)
		muteMail(t, s, false)
		if err := <-ended; err != nil {
			t.Errorf("repeated: %v", err)
		}
	})
}

// A message is acknowledged soon after the stream answers again: one without a leader is
// silent for seconds.
func TestMailAfterSilence(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		mustPost(t, a, "a", "makes the stream")
		for _, silence := range []time.Duration{1500 * time.Millisecond, 5500 * time.Millisecond, 13500 * time.Millisecond} {
			muteMail(t, s, true)
			sent := sending(t, a, "b")
			time.Sleep(silence)
			muteMail(t, s, false)
			began := time.Now()
			if err := <-sent; err != nil {
				t.Errorf("after %v: %v", silence, err)
			}
			if took := time.Since(began); took > 2*time.Second {
				t.Errorf("after %v it took %v", silence, took)
			}
		}
	})
}

// A message that may be stored is not repeated once the server has forgotten its id,
// whatever it answered to the other attempts.
func TestMailNotRepeatedTooLate(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		mustPost(t, a, "a", "makes the stream")
		muteMail(t, s, true)
		nc := s.Connect()
		first := true
		natstest.Subscribe(t, nc, "fab.c.production.d.b.a", func(m *nats.Msg) {
			if !first { // the first is stored; then the server says that it has no leader
				_ = m.Respond([]byte(`{"error":{"code":503,"err_code":10008,"description":"busy"}}`))
			}
			first = false
		})
		began := time.Now()
		err := post(within(t, 2*time.Minute), a, "b", "once")
		if took := time.Since(began); !errors.Is(err, fabric.ErrUnknownOutcome) || took > time.Minute {
			t.Errorf("it took %v: %v", took, err)
		}
		if n := waiting(t, a, "b"); n != 1 {
			t.Errorf("it is stored %d times", n)
		}
	})
}
