package fabric_test

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// joinGuestThatHasSpoken joins the guest b, from which a then receives a message.
func joinGuestThatHasSpoken(t *testing.T, join joinFunc, a *fabric.Node, tune ...func(*fabric.Config)) (*fabric.Node, *natstest.Link) {
	t.Helper()
	guest, link := join("b", append(tune, func(c *fabric.Config) { c.Guest = true })...)
	mustSend(t, t.Context(), guest, "a", nil)
	natstest.Must(a.Receive(within(t, time.Second)))(t)
	return guest, link
}

func TestAnswersToAGuestSurviveABreak(t *testing.T) {
	onOneServerAndOnThree(t, func(t *testing.T, join joinFunc) {
		a, _ := join("a")
		guest, link := joinGuestThatHasSpoken(t, join, a)
		handled := logHandled(t, guest)

		breakAround(link, func() { sendPattern(t, a, "sss") })
		time.Sleep(4 * time.Second)

		mustFlush(t, t.Context(), a)
		wantIDs(t, "handled", handled, 1, 2, 3)
	})
}

func TestRestartedGuestGetsSendsBeforeItSpeaks(t *testing.T) {
	onOneServerAndOnThree(t, func(t *testing.T, join joinFunc) {
		a, _ := join("a")
		first, _ := joinGuestThatHasSpoken(t, join, a)
		logHandled(t, first)
		sendPattern(t, a, "sq")
		leave(t, first)

		second, _ := join("b", func(c *fabric.Config) { c.Guest = true })
		handled := logHandled(t, second)
		time.Sleep(10 * time.Millisecond)
		sendPattern(t, a, "s")

		mustFlush(t, t.Context(), a)
		time.Sleep(10 * time.Millisecond)
		wantIDs(t, "handled", handled, 3)
	})
}

func TestSlowReadOfAGuestsSessionDelaysOnlyTheFirstSend(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, link := joinLink(t, s, "a")
		guest, _ := joinGuestThatHasSpoken(t, joinerFor(t, s), a)
		link.Delay(300 * time.Millisecond)

		began := time.Now()
		sendPattern(t, a, "ss")
		if took := time.Since(began); took != 250*time.Millisecond {
			t.Errorf("the sends took %v, want 250 ms", took)
		}

		// The result of the read applies once it has arrived.
		time.Sleep(time.Second)
		sendPattern(t, a, "s")
		for i, want := range []fabric.Mode{fabric.Fast, fabric.Fast, fabric.Standard} {
			if m := natstest.Must(guest.Receive(within(t, time.Second)))(t); m.Mode != want {
				t.Errorf("message %d has the mode %v, want %v", i+1, m.Mode, want)
			}
		}
	})
}

func TestPlainClientGetsSendsUnderAGuestsFormerPID(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a", new(idLog).collectReports)
		guest, _ := joinGuestThatHasSpoken(t, joinerFor(t, s), a)
		logHandled(t, guest)
		sendPattern(t, a, "sq")
		leave(t, guest)
		sendPattern(t, a, "s")
		if err := a.Flush(t.Context()); err == nil {
			t.Error("Flush = nil, want a report of the send to the guest that has left")
		}

		nc := s.Connect()
		sub := natstest.Must(nc.SubscribeSync("fab.c.production.u.b.*"))(t)
		natstest.Flush(t, nc)
		mustSend(t, t.Context(), a, "b", []byte("plain"))

		if m := natstest.Must(sub.NextMsg(time.Second))(t); string(m.Data) != "plain" {
			t.Errorf("the client got %q, want the bare message", m.Data)
		}
	})
}

// A job can exit without Leave just after its answer, while it still delays the confirmation.
func TestDrainDoesNotWaitForTheLeaseOfACrashedGuest(t *testing.T) {
	onOneServerAndOnThree(t, func(t *testing.T, join joinFunc) {
		reported := new(idLog)
		a, _ := join("a", reported.collectReports)
		guest, link := joinGuestThatHasSpoken(t, join, a, withLongLease)
		sendPattern(t, a, "s")
		natstest.Must(guest.Receive(within(t, time.Second)))(t)
		crash(guest, link)

		began := time.Now()
		_ = a.Drain(within(t, 5*time.Minute)) // it may count the message

		if took := time.Since(began); took > 15*time.Second {
			t.Errorf("Drain took %v, want at most 15 s", took)
		}
		wantIDs(t, "reported", reported, 1)
	})
}

func TestReliableSendWaitsForTheLeaseOfAGuest(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a", func(c *fabric.Config) { c.Mode = fabric.Reliable })
		guest, link := joinGuestThatHasSpoken(t, joinerFor(t, s), a, withLongLease)
		handled := logHandled(t, guest)
		standard := &fabric.Message{To: "b", Mode: fabric.Standard} // only this mode reads the session
		natstest.Check(t, a.SendMsg(t.Context(), standard))
		mustFlush(t, t.Context(), a)

		link.Sever()
		mustSend(t, t.Context(), a, "b", nil)
		time.Sleep(20 * time.Second)
		link.Heal()

		mustFlush(t, within(t, 10*time.Second), a)
		time.Sleep(10 * time.Millisecond)
		wantIDs(t, "handled", handled, 1, 2)
	})
}

func withLongLease(c *fabric.Config) { c.Lease = time.Minute }

// A job can exit without Leave just after its answer, while it still delays the confirmation.
func TestCrashedGuestFailsNoLeavingSender(t *testing.T) {
	natstest.Medium(t)
	for name, row := range map[string]struct {
		crash      func(*natstest.Link)
		sinceCrash time.Duration
	}{
		"it has just exited": {crash: (*natstest.Link).Sever},
		"it exited long ago": {crash: (*natstest.Link).Sever, sinceCrash: 30 * time.Second},
		"its host has died":  {crash: (*natstest.Link).Cut},
	} {
		for call, end := range waysToLeave {
			t.Run(name+", "+call, func(t *testing.T) {
				onOneServerAndOnThree(t, func(t *testing.T, join joinFunc) {
					var warnings atomic.Int64
					a, _ := join("a", func(c *fabric.Config) {
						c.Logger = natstest.OnLog(func(r slog.Record) {
							if r.Level == slog.LevelWarn && strings.HasPrefix(r.Message, "a message was not delivered") {
								warnings.Add(1)
							}
						})
					})
					guest, link := joinGuestThatHasSpoken(t, join, a, func(c *fabric.Config) { c.Lease = 15 * time.Second })
					sendPattern(t, a, "s")
					mustFlush(t, t.Context(), a)
					natstest.Must(guest.Receive(within(t, time.Second)))(t)
					mustSend(t, t.Context(), a, "b", nil)
					natstest.Must(guest.Receive(within(t, time.Second)))(t)

					row.crash(link)
					defer link.Heal()
					time.Sleep(row.sinceCrash)
					natstest.Check(t, end(a, within(t, 8*time.Second)))

					if got := warnings.Load(); got != 1 {
						t.Errorf("got %d warnings of the unconfirmed message, want 1", got)
					}
				})
			})
		}
	}
}

func TestLossesAtACrashedGuestThatStillFailACall(t *testing.T) {
	natstest.Medium(t)
	for name, row := range map[string]struct {
		mode    fabric.Mode
		hasLink bool
		call    func(*fabric.Node, context.Context) error
	}{
		"Flush reports a Standard send":     {mode: fabric.Standard, hasLink: true, call: (*fabric.Node).Flush},
		"Drain reports a bounced send":      {mode: fabric.Standard, hasLink: true, call: (*fabric.Node).Drain},
		"Drain reports the first send, too": {mode: fabric.Standard, call: (*fabric.Node).Drain},
		"Leave counts a Reliable send":      {mode: fabric.Reliable, hasLink: true, call: (*fabric.Node).Leave},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			a := join(t, s, "a")
			_, link := joinGuestThatHasSpoken(t, joinerFor(t, s), a, withLongLease)
			if row.hasLink {
				sendPattern(t, a, "s")
				mustFlush(t, t.Context(), a)
			}

			link.Sever()
			defer link.Heal()
			time.Sleep(10 * time.Millisecond)
			mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", Mode: row.mode})

			if err := row.call(a, within(t, time.Minute)); err == nil {
				t.Error("got nil, want an error")
			}
		})
	}
}
