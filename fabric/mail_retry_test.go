package fabric_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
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

// muteMailAcks makes the mail stream store messages without acknowledging them.
func muteMailAcks(t *testing.T, s *natstest.Server, mute bool) {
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
		mustSendMail(t, a, "a", "makes the stream")
		const count = 20
		var pids []fabric.PID
		for i := range count {
			pids = append(pids, fabric.PID(fmt.Sprintf("r%d", i)))
		}
		natstest.Check(t, fabric.CreateMailboxes(t.Context(), fabric.Config{Cluster: "c", NATS: s.Link().Options()}, pids...))
		muteMailAcks(t, s, true)
		began := time.Now()
		err := a.SendMsg(t.Context(), &fabric.Message{To: fabric.Everyone, Mode: fabric.Durable})
		if took := time.Since(began); !errors.Is(err, fabric.ErrUnknownOutcome) || took > 2*fabric.DefaultRequestTimeout {
			t.Errorf("it took %v: %v", took, err)
		}

		ended := natstest.Go(func() error {
			return a.SendMsg(t.Context(), &fabric.Message{To: fabric.Everyone, Mode: fabric.Durable})
		})
		time.Sleep(500 * time.Millisecond)
		muteMailAcks(t, s, false)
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
		mustSendMail(t, a, "a", "makes the stream")
		for _, silence := range []time.Duration{1500 * time.Millisecond, 5500 * time.Millisecond, 13500 * time.Millisecond} {
			muteMailAcks(t, s, true)
			sent := sendMailAsync(t, a, "b")
			time.Sleep(silence)
			muteMailAcks(t, s, false)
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

// sendMailAsync sends data from a in the background. The channel receives the result.
func sendMailAsync(t *testing.T, a *fabric.Node, data string) <-chan error {
	ctx := within(t, time.Minute)
	return natstest.Go(func() error { return sendMail(ctx, a, "b", data) })
}

// A message that may be stored is not said to be refused, whatever the server answers to its other attempts. Nor is
// it repeated once the server has forgotten its id, however long its caller waits.
func TestMailRefusedAgain(t *testing.T) {
	natstest.Medium(t)
	const refused = `{"error":{"code":400,"err_code":%d,"description":"d"},"stream":"fab_c_production_mail"}`
	deadlines := map[string]time.Duration{`{"error":{"code":503,"err_code":10008,"description":"busy"}}`: 2 * time.Minute}
	for _, code := range []int{10077, 10054, 10023, 10071, 10008} {
		deadlines[fmt.Sprintf(refused, code)] = 0 // none
	}
	for answer, deadline := range deadlines {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a := join(t, s, "a")
			mustSendMail(t, a, "a", "makes the stream")
			muteMailAcks(t, s, true) // it stores what comes
			attempts := 0
			natstest.Subscribe(t, s.Connect(), "fab.c.production.d.b.a", func(m *nats.Msg) {
				if attempts++; attempts > 1 {
					_ = m.Respond([]byte(answer))
				}
			})
			ctx, began := t.Context(), time.Now()
			if deadline > 0 {
				ctx = within(t, deadline)
			}
			err := sendMail(ctx, a, "b", "once")
			if !errors.Is(err, fabric.ErrUnknownOutcome) || errors.Is(err, fabric.ErrMailboxFull) || errors.Is(err, fabric.ErrTooLarge) {
				t.Errorf("refused with %s: %v, want an unknown outcome", answer, err)
			}
			if took, n := time.Since(began), waitingMail(t, a, "b"); took > time.Minute || n != 1 {
				t.Errorf("refused with %s: it took %v, and the message is stored %d times", answer, took, n)
			}
		})
	}
}

// Messages are still acknowledged after the stream's sequence numbers have restarted, as after a restore
// from a backup.
func TestMailAfterSequenceRestart(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		mustSendMail(t, a, "b", "1")
		js, cfg := mailStream(t, s)
		natstest.DeleteStream(t, js, cfg.Name)
		cfg.FirstSeq = 1
		natstest.CreateStream(t, js, cfg)
		began := time.Now()
		mustSendMail(t, a, "b", "2", "3")
		if took := time.Since(began); took > 500*time.Millisecond {
			t.Errorf("it took %v", took)
		}
		if n := waitingMail(t, a, "b"); n != 2 {
			t.Errorf("%d messages are stored, want 2", n)
		}
	})
}

// A recreated stream reuses the sequence number of a message that a process still holds. The new message
// must be delivered, and finishing the old one must not affect it.
func TestMailWithAReusedSequenceNumber(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		b := join(t, s, "b", func(c *fabric.Config) { c.Mailbox.On = true })
		mustSendMail(t, a, "b", "1")
		old := receiveMail(t, b)
		time.Sleep(time.Second) // no two messages are stored at one time
		js, cfg := mailStream(t, s)
		natstest.DeleteStream(t, js, cfg.Name)
		natstest.CreateStream(t, js, cfg) // FirstSeq as it was
		mustSendMail(t, a, "b", "2")
		m := receiveMail(t, b)
		if string(m.Data) != "2" {
			t.Fatalf("received %q, want 2", m.Data)
		}
		done(t, old, nil)
		if n := waitingMail(t, a, "b"); n != 1 {
			t.Errorf("%d messages wait, want the one that is not done", n)
		}
		done(t, m, nil)
		awaitWaiting(t, a, "b", 0)
	})
}

// In a recreated stream, a plain client's message may have the sequence number of one that was finished
// long ago.
func TestPlainMailWithAReusedSequenceNumber(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc, b := s.Connect(), join(t, s, "b", mailbox)
		for range 2 {
			for _, text := range []string{"1", "2"} {
				natstest.Request(t, nc, "fab.c.production.d.b.ext", []byte(text))
			}
			expectMail(t, b, "1", "2")
			awaitWaiting(t, b, "b", 0)
			time.Sleep(time.Second) // no two messages are stored at one time
			js, cfg := mailStream(t, s)
			natstest.DeleteStream(t, js, cfg.Name)
			natstest.CreateStream(t, js, cfg) // FirstSeq as it was
		}
	})
}

// When the mail stream has a leader again, whatever time that took, mail flows within the
// time of an attempt: for a sender, and for a receiver who had lost the mailbox.
func TestMailAfterElection(t *testing.T) {
	natstest.Medium(t)
	for _, without := range []time.Duration{500 * time.Millisecond, 4 * time.Second, 8 * time.Second, 16 * time.Second} {
		natstest.RunBubble(t, without.String(), func(t *testing.T, s *natstest.Server) {
			a := join(t, s, "a")
			b, link := joinLink(t, s, "b", mailbox)
			mustSendMail(t, a, "b", "before")
			expectMail(t, b, "before")
			elect := s.Leaderless("fab_c_production_mail", "fab.c.production.d.*.*")
			link.Kill() // what it had asked the mailbox for is lost
			sent := sendMailAsync(t, a, "after")
			time.Sleep(without)
			elect()
			began := time.Now()
			natstest.Check(t, <-sent)
			stored := time.Since(began)
			expectMail(t, b, "after")
			if received := time.Since(began); received > 3*time.Second {
				t.Errorf("stored after %v, received after %v", stored, received)
			}
		})
	}
}

// A broken connection loses deliveries, or the reports that messages are done. The loss delays the others for
// seconds at most, even if these messages are all that may be in flight and the lease is long.
func TestMailAfterLoss(t *testing.T) {
	natstest.Medium(t)
	const lease = time.Minute
	for _, lost := range []string{"deliveries", "news"} {
		natstest.RunBubble(t, lost, func(t *testing.T, s *natstest.Server) {
			long := leaseOf(lease)
			a := join(t, s, "a", long)
			b, link := joinLink(t, s, "b", mailbox, long, func(c *fabric.Config) { c.Mailbox.InFlight = 4 })
			if lost == "deliveries" {
				link.CutReplies()
			}
			mustSendMail(t, a, "b", "1", "2", "3", "4", "5", "6")
			synctest.Wait()
			rest := []string{"1", "2", "3", "4", "5", "6"}
			if lost == "news" {
				link.Cut()
				expectMail(t, b, rest[:4]...)
				rest = rest[4:]
			}
			synctest.Wait()
			link.Kill()
			link.Heal()
			began := time.Now()
			expectMail(t, b, rest...)
			if took := time.Since(began); took > 6*time.Second {
				t.Errorf("it took %v", took)
			}
			expectNoMessage(t, b, 2*lease)
			awaitWaiting(t, a, "b", 0)
		})
	}
}
