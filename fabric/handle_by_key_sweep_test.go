package fabric

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/work"
)

// A sweep reads the whole backlog, so it is due only when it can drop something, and not too often.
func TestSweepIsDueAtTheEarliestDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := &keyQueues{
			workers: &handlerRunner{}, inbox: newInbox(Inbox{}, new(work.Tracker)),
			waiting: map[string][]*Message{"hung": nil}, sweptDeadlines: map[string][]time.Time{},
		}
		for _, milliseconds := range []uint64{5000, 0, 1000, 1001} {
			m := new(Message)
			m.setReplyState("", &replyState{senderDeadline: newSenderDeadline(milliseconds)})
			k.startOrQueue("hung", m)
		}

		began := time.Now()
		for _, want := range []time.Duration{time.Second, time.Second + minSweepInterval, 5 * time.Second} {
			k.awaitRoom(t.Context())
			if got := time.Since(began); got != want {
				t.Errorf("swept after %v, want %v", got, want)
			}
		}
		if delay, ok := k.sweepDelay(); ok {
			t.Errorf("another sweep is due in %v, want none for a message without a deadline", delay)
		}
	})
}
