package fabric_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestSendersWaitForTheirTurnAtABusyReceiver(t *testing.T) {
	natstest.Medium(t)
	onOneServerAndOnThree(t, func(t *testing.T, join joinFunc) {
		// The inbox holds one file, so each producer has its turn only every 12 s.
		const producers, goroutines, files = 4, 2, 2
		worker, _ := join("worker", func(c *fabric.Config) { c.Inbox.Bytes = 1 << 20 })
		handled := logHandledSlowly(t, worker, 3*time.Second)
		var nodes []*fabric.Node
		for i := range producers {
			n, _ := join(fmt.Sprint("producer", i))
			nodes = append(nodes, n)
		}

		file := make([]byte, 600<<10)
		var wg sync.WaitGroup
		for _, n := range nodes {
			for range goroutines {
				wg.Go(func() {
					for range files {
						if err := n.Send(t.Context(), "worker", file); err != nil {
							t.Errorf("Send of %s = %v, want nil", n.PID(), err)
						}
					}
					if err := n.Flush(t.Context()); err != nil {
						t.Errorf("Flush of %s = %v, want nil", n.PID(), err)
					}
				})
			}
		}
		wg.Wait()
		time.Sleep(10 * time.Second)

		if got, want := len(handled.list()), producers*goroutines*files; got != want {
			t.Errorf("%d files were handled, want %d", got, want)
		}
	})
}

func TestWaitForATurnEndsAfterAMinute(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		// Fast messages keep the inbox full, so the turn never comes.
		a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Inbox.Messages = 100 })
		logHandledSlowly(t, b, time.Second)
		sensor := join(t, s, "sensor", new(idLog).collectReports, func(c *fabric.Config) { c.Mode = fabric.Fast })
		for range 100 {
			mustSend(t, t.Context(), sensor, "b", nil)
		}
		go func() {
			for sensor.Send(t.Context(), "b", nil) == nil {
				select {
				case <-time.After(500 * time.Millisecond):
				case <-t.Context().Done():
					return
				}
			}
		}()
		time.Sleep(time.Second)

		var err error
		began := time.Now()
		for ctx := within(t, 5*time.Minute); err == nil; {
			err = a.Send(ctx, "b", nil)
		}

		if took := time.Since(began); took < time.Minute || took > 70*time.Second {
			t.Errorf("the sends took %v, want about 65 s", took)
		}
		if !errors.Is(err, fabric.ErrInboxFull) || !strings.Contains(err.Error(), "Reliable") {
			t.Errorf("Send = %v, want ErrInboxFull with the advice to use Reliable", err)
		}
	})
}

func TestLargeRequestKeepsItsTimeoutAtABusyReceiver(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		// The file occupies the memory for half a minute, behind small messages.
		a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Inbox.Bytes = 8 << 20 })
		logHandledSlowly(t, b, time.Second)
		sendPattern(t, a, strings.Repeat("s", 30))
		mustSend(t, t.Context(), a, "b", make([]byte, 2<<20))

		began := time.Now()
		_, err := a.Request(t.Context(), "b", make([]byte, 7<<20))

		if took := time.Since(began); err == nil || took > 6*time.Second {
			t.Errorf("Request = %v after %v, want a timeout after 5 s", err, took)
		}
	})
}

func TestShortLivedSendersCannotOverfillAnInbox(t *testing.T) {
	for _, mode := range []fabric.Mode{fabric.Standard, fabric.Reliable} {
		t.Run(mode.String(), func(t *testing.T) {
			natstest.Medium(t)
			onOneServerAndOnThree(t, func(t *testing.T, join joinFunc) {
				const senders = 20
				worker, _ := join("worker", func(c *fabric.Config) { c.Inbox.Bytes = 1 << 20 })
				newSender := func(i int) *fabric.Node {
					n, _ := join(fmt.Sprint("hook", i), func(c *fabric.Config) { c.Passive, c.Mode = true, mode })
					mustSend(t, t.Context(), n, "worker", make([]byte, 200<<10))
					return n
				}

				confirmed := 0
				for i := range senders {
					if newSender(i).Leave(within(t, time.Second)) == nil {
						confirmed++
					}
				}
				if got := worker.Stats().Waiting; got != confirmed || got > 17 {
					t.Errorf("%d messages wait, want the %d confirmed ones, and at most 17", got, confirmed)
				}

				// A sender that stays is admitted once the program reads.
				patient := newSender(senders)
				time.Sleep(time.Second)
				handled := logHandled(t, worker)
				mustFlush(t, t.Context(), patient)
				time.Sleep(time.Second)
				if got := len(handled.list()); got != confirmed+1 {
					t.Errorf("%d messages were handled, want %d", got, confirmed+1)
				}
			})
		})
	}
}
