package fabric_test

import (
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// joinGuestThatHasSpoken joins the guest b, from which a then receives a message.
func joinGuestThatHasSpoken(t *testing.T, join joinFunc, a *fabric.Node) (*fabric.Node, *natstest.Link) {
	t.Helper()
	guest, link := join("b", func(c *fabric.Config) { c.Guest = true })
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
