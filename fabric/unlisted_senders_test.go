package fabric_test

import (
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
