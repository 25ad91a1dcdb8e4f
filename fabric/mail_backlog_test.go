package fabric_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/nats-io/nats.go"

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
