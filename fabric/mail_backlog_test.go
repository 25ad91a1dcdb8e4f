package fabric_test

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// After a crash, each message of a batch costs a write of its attempt, but no read.
func TestMailBacklogAfterCrashIsNotReadAgain(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, writer)
		b, link := joinLink(t, s, "b", mailbox)
		texts := numbers(50)
		storeMailFrame(t, s, a, "b", texts...)
		skipFirst(t, b)
		receiveMail(t, b)
		synctest.Wait()
		crash(b, link)

		b = join(t, s, "b", mailbox)
		var reads atomic.Int32
		natstest.Subscribe(t, s.Connect(), "$JS.API.STREAM.MSG.GET.*", func(*nats.Msg) { reads.Add(1) })
		expectMail(t, b, texts...)
		synctest.Wait()
		if got := int(reads.Load()); got > len(texts)/2 {
			t.Errorf("%d messages took %d reads, want at most half as many", len(texts), got)
		}
	})
}

// A drain leaves the rest of a batch for the next process, and with it the later messages of that
// sender, which lose no attempt. It finishes those of other senders, and those of a mailbox that
// ends with its process.
func TestDrainKeepsOrderOfMailBacklog(t *testing.T) {
	natstest.Medium(t)
	const inFlight = 8
	batch := numbers(inFlight + 4)
	for _, tt := range []struct {
		name      string
		ends      bool
		wantDrain []string // after the messages in flight
		wantNext  []string
	}{
		{"with a successor", false, []string{"other"}, slices.Concat(batch[inFlight:], []string{"later"})},
		{"without one", true, []string{"later", "other"}, nil},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			box := func(c *fabric.Config) {
				c.Mailbox = fabric.Mailbox{On: true, InFlight: inFlight, Attempts: 1, Ends: tt.ends}
			}
			a := join(t, s, writer)
			b := join(t, s, "b", box)
			storeMailFrame(t, s, a, "b", batch...)
			skipFirst(t, b)
			mustSendMail(t, a, "b", "later")
			mustSendMail(t, join(t, s, "c"), "b", "other")
			first := receiveMail(t, b)
			time.Sleep(time.Second) // all are fetched

			ctx := within(t, time.Minute)
			drained := natstest.Go(func() error { return b.Drain(ctx) })
			time.Sleep(2 * time.Second) // fetching has stopped
			expectMail(t, b, slices.Concat(batch[1:inFlight], tt.wantDrain)...)
			done(t, first, nil)
			natstest.Check(t, <-drained)

			expectMail(t, join(t, s, "b", box), tt.wantNext...)
		})
	}
}
