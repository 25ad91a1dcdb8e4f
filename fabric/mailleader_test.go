package fabric_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// When the mail stream has a leader again, whatever time that took, mail flows within the
// time of an attempt: for a sender, and for a receiver who had lost the mailbox.
func TestMailAfterElection(t *testing.T) {
	for _, without := range []time.Duration{500 * time.Millisecond, 4 * time.Second, 8 * time.Second, 16 * time.Second} {
		natstest.RunBubble(t, without.String(), func(t *testing.T, s *natstest.Server) {
			a := join(t, s, "a")
			b, link := joinLink(t, s, "b", mailbox)
			mustPost(t, a, "b", "before")
			expectMail(t, b, "before")
			elect := s.Leaderless("fab_c_production_mail", "fab.c.production.d.*.*")
			link.Kill() // what it had asked the mailbox for is lost
			sent := sending(t, a, "after")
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

// A broken connection loses deliveries, or the reports that messages are done. That delays the others for
// seconds at most, even if these messages are all that may be in flight and the lease is long.
func TestMailAfterLoss(t *testing.T) {
	const lease = time.Minute
	for _, lost := range []string{"deliveries", "news"} {
		natstest.RunBubble(t, lost, func(t *testing.T, s *natstest.Server) {
			long := leaseOf(lease)
			a := join(t, s, "a", long)
			b, link := joinLink(t, s, "b", mailbox, long, func(c *fabric.Config) { c.Mailbox.InFlight = 4 })
			if lost == "deliveries" {
				link.CutReplies()
			}
			mustPost(t, a, "b", "1", "2", "3", "4", "5", "6")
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
			quiet(t, b, 2*lease)
			awaitWaiting(t, a, "b", 0)
		})
	}
}
