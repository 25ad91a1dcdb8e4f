package fabric_test

import (
	"errors"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestSuccessorGetsSendsAtOnce(t *testing.T) {
	tests := []struct {
		name  string
		fail  func(*natstest.Link)
		delay time.Duration // until the successor accepts messages
	}{
		{"after a crash", (*natstest.Link).Sever, 200 * time.Millisecond},
		{"after its machine has failed", (*natstest.Link).Cut, 2500 * time.Millisecond},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			natstest.Medium(t)
			onOneServerAndOnThree(t, func(t *testing.T, join joinFunc) {
				var reports idLog
				a, _ := join("a", reports.collectReports)
				logHandled(t, a)
				_, link := join("b")
				await(t, a, "a", "b")
				sendPattern(t, a, "s")
				mustFlush(t, t.Context(), a)

				test.fail(link)
				time.Sleep(10 * time.Millisecond)
				successor := natstest.Go(func() *fabric.Node {
					n, _ := join("b")
					return n
				})
				time.Sleep(test.delay)
				sendPattern(t, a, "ss")
				handled := logHandled(t, <-successor)
				time.Sleep(3 * time.Second)

				wantIDs(t, "handled by the successor", handled, 2, 3)
				wantIDs(t, "reported", &reports)
				if stats := a.Stats(); stats.Received+stats.Invalid != 0 {
					t.Errorf("the announcement counts as a message: %+v", stats)
				}
			})
		})
	}
}

func TestFirstAnswerDelaysNoSend(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, link, b := joinTwo(t, s)
		link.Delay(100 * time.Millisecond)
		sendPattern(t, a, "s")
		mustSend(t, t.Context(), b, "a", nil)
		natstest.Must(a.Receive(t.Context()))(t)

		began := time.Now()
		sendPattern(t, a, "s")

		if took := time.Since(began); took != 0 {
			t.Errorf("the send took %v, want no wait", took)
		}
	})
}

func TestLostRejectionIsReported(t *testing.T) {
	onOneServerAndOnThree(t, func(t *testing.T, join joinFunc) {
		var reports idLog
		join("b", func(c *fabric.Config) { c.Inbox.Bytes = 1000 })
		a, link := join("a", reports.collectReports)
		tooLarge := make([]byte, 2000)
		mustSend(t, t.Context(), a, "b", tooLarge)
		if err := a.Flush(t.Context()); !errors.Is(err, fabric.ErrTooLarge) {
			t.Fatalf("Flush = %v, want ErrTooLarge", err)
		}

		breakAround(link, func() {
			mustSend(t, t.Context(), a, "b", tooLarge)
			mustSend(t, t.Context(), a, "b", tooLarge)
		})
		time.Sleep(3 * time.Second)
		if err := a.Flush(t.Context()); !errors.Is(err, fabric.ErrUnknownOutcome) {
			t.Errorf("Flush = %v, want ErrUnknownOutcome", err)
		}

		// Later acknowledgements repeat the count, and cause no further report.
		sendPattern(t, a, "s")
		mustFlush(t, t.Context(), a)
		wantIDs(t, "reported", &reports, 1, 0, 0)
	})
}
