package fabric_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// sendFilesThatWait sends files with the IDs 1 to 3 from a to b, which has memory for one and needs
// a second for each. So the last file waits for a second. b also serves the returned group.
func sendFilesThatWait(t *testing.T, join joinFunc, mode fabric.Mode) (a *fabric.Node, carts *balance.Group, handled *idLog) {
	t.Helper()
	b, _ := join("b", func(c *fabric.Config) { c.Inbox.Bytes = 500 << 10 })
	handled = logHandledSlowly(t, b, time.Second)
	reply := func(context.Context, *fabric.Message) ([]byte, error) { return nil, nil }
	natstest.Must(balance.Join(t.Context(), b, balance.Config{Group: "carts", Partitions: 1, OnRequest: reply}))(t)
	a, _ = join("a")
	carts = natstest.Must(balance.Observe(t.Context(), a, balance.Config{Group: "carts", Partitions: 1}))(t)
	time.Sleep(2 * time.Second)

	for id := range uint64(3) {
		mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", ID: id + 1, Mode: mode, Data: make([]byte, 260<<10)})
		time.Sleep(10 * time.Millisecond)
	}
	return a, carts, handled
}

func TestGroupRequestPassesFilesForTheInbox(t *testing.T) {
	for _, mode := range []fabric.Mode{fabric.Standard, fabric.Reliable} {
		t.Run(mode.String(), func(t *testing.T) {
			natstest.Medium(t)
			onOneServerAndOnThree(t, func(t *testing.T, join joinFunc) {
				a, carts, handled := sendFilesThatWait(t, join, mode)

				began := time.Now()
				natstest.Must(carts.Request(t.Context(), "cart", nil))(t)
				if took := time.Since(began); took > 100*time.Millisecond {
					t.Errorf("the request to the group took %v, want no wait", took)
				}

				// The group's reply does not show that the inbox has the files.
				natstest.Must(a.RequestMsg(t.Context(), &fabric.Message{To: "b", ID: 4}))(t)
				wantIDs(t, "handled", handled, 1, 2, 3, 4)
			})
		})
	}
}

func TestRequestStaysBehindReliableSends(t *testing.T) {
	onOneServerAndOnThree(t, func(t *testing.T, join joinFunc) {
		a, _ := join("a", func(c *fabric.Config) { c.Mode = fabric.Reliable })
		b, link := join("b")
		await(t, a, "a", "b")
		handled := logHandled(t, b)
		sendPattern(t, a, "sq")

		// The probes of the link back off during the outage, so the request is there first.
		events := collectEvents(t, b)
		link.Sever()
		sendPattern(t, a, "sss")
		time.Sleep(700 * time.Millisecond)
		link.Heal()
		expect(t, events, fabric.Reconnected)
		time.Sleep(10 * time.Millisecond)
		sendPattern(t, a, "q")

		wantIDs(t, "handled", handled, idRange(1, 6)...)
	})
}

func TestRequestToItselfStaysBehindReliableSends(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, link := joinLink(t, s, "b", func(c *fabric.Config) { c.Mode = fabric.Reliable })
		handled := logHandled(t, b)
		link.Delay(10 * time.Millisecond)

		sendPattern(t, b, "ssq")

		wantIDs(t, "handled", handled, 1, 2, 3)
	})
}

func TestReplyEndsTheStampsOfRequests(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		logHandled(t, b)
		sendPattern(t, a, "sb")
		time.Sleep(time.Millisecond)
		nc := s.Connect()
		published := natstest.Must(nc.SubscribeSync("fab.c.*.u.b.a"))(t)
		natstest.Flush(t, nc)

		sendPattern(t, a, "qq")

		for i, want := range []bool{true, false} {
			m := natstest.Must(published.NextMsg(time.Second))(t)
			if got := m.Header.Get(wire.HeaderStamp) != ""; got != want {
				t.Errorf("request %d has a stamp: %t, want %t", i+1, got, want)
			}
		}
	})
}

func TestProcessThatWaitsForAPIDKeepsTheOrder(t *testing.T) {
	natstest.Medium(t)
	onOneServerAndOnThree(t, func(t *testing.T, join joinFunc) {
		longLease := func(c *fabric.Config) { c.Lease = time.Minute } // Join gives up at a renewal
		a, _ := join("a", longLease, new(idLog).collectReports)
		holder, _ := join("b", longLease)
		logHandled(t, holder)
		await(t, a, "a", "b")
		successor := natstest.Go(func() *fabric.Node {
			n, _ := join("b")
			return n
		})
		time.Sleep(500 * time.Millisecond)

		// The first broadcast and the first request name the send, which only the holder gets.
		sendPattern(t, a, "sbq")
		time.Sleep(time.Second)
		sendPattern(t, a, "q")
		leave(t, holder)
		handled := logHandled(t, <-successor)
		time.Sleep(time.Second)
		sendPattern(t, a, "b")
		time.Sleep(3 * time.Second)

		if got := handled.list(); !slices.Equal(got, []uint64{2, 3, 4, 5}) {
			t.Errorf("the successor has handled %v, want 2 to 5 in order", got)
		}
	})
}

// The holder has never answered the link, which begins with a Reliable message, so the link can
// open at the successor. The successor acknowledges nothing in its first second.
func TestBroadcastOvertakesNoSendToASilentHolder(t *testing.T) {
	natstest.Medium(t)
	for _, age := range []time.Duration{0, 3 * time.Second} {
		natstest.RunBubble(t, "the link is "+age.String()+" old", func(t *testing.T, s *natstest.Server) {
			var reports idLog
			a := join(t, s, "a", reports.collectReports)
			_, holderLink := joinLink(t, s, "b")
			await(t, a, "a", "b")
			holderLink.Cut()
			natstest.Check(t, a.SendMsg(t.Context(), &fabric.Message{To: "b", Mode: fabric.Reliable}))
			time.Sleep(age)

			successor := natstest.Go(func() *fabric.Node { return join(t, s, "b") })
			time.Sleep(300 * time.Millisecond)
			sendPattern(t, a, "sb")
			handled := logHandled(t, <-successor)
			time.Sleep(20 * time.Second)

			got := handled.list()
			if !slices.IsSorted(got) || !slices.Contains(got, 3) {
				t.Errorf("the successor has handled %v, want the broadcast 3 behind all others", got)
			}
			if all := slices.Concat(got, reports.list()); !slices.Contains(all, 1) || !slices.Contains(all, 2) {
				t.Errorf("%v were handled and %v reported, want each of 1 and 2 among them", got, reports.list())
			}
		})
	}
}
