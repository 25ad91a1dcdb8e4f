package fabric_test

import (
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestOnlyCopiesOfBroadcastsExpire(t *testing.T) {
	natstest.Medium(t)
	onOneAndThreeServers(t, func(t *testing.T, join func(fabric.Config) *fabric.Node) {
		const senders = 40 // enough for batches
		b := join(fabric.Config{PID: "b"})
		mustSendMail(t, b, "nobody", "creates the stream without an age limit")
		a := join(fabric.Config{PID: "a", Mailbox: fabric.Mailbox{Age: time.Minute}})
		await(t, a, "a", "b")

		var wg sync.WaitGroup
		for range senders {
			for data, to := range map[string]fabric.PID{"addressed": "b", "broadcast": fabric.Everyone} {
				wg.Go(func() {
					for range 3 {
						if err := sendMail(t.Context(), a, to, data); err != nil {
							t.Error(err)
						}
					}
				})
			}
		}
		wg.Wait()
		leave(t, b)
		time.Sleep(time.Minute + 5*time.Second)

		b = join(fabric.Config{PID: "b", Mailbox: fabric.Mailbox{On: true}})
		for range 3 * senders {
			expectMail(t, b, "addressed")
		}
		expectNoMessage(t, b, time.Second)
	})
}

func TestAgeOfACopyOfABroadcast(t *testing.T) {
	const month = 30 * 24 * time.Hour
	for _, tt := range []struct {
		name                     string
		ofStream, ofSender, want time.Duration
	}{
		{name: "by default", want: fabric.DefaultMailAge},
		{name: "the sender has set one", ofSender: month, want: month},
		{name: "the stream keeps messages for longer", ofStream: month, want: month},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			b := join(t, s, "b", mailbox, func(c *fabric.Config) { c.Mailbox.Age = tt.ofStream })
			a := join(t, s, "a", func(c *fabric.Config) { c.Mailbox.Age = tt.ofSender })
			mustSendMail(t, a, fabric.Everyone, "prices")

			js, cfg := mailStream(t, s)
			if cfg.MaxAge != tt.ofStream {
				t.Errorf("the stream has the age limit %v, want %v", cfg.MaxAge, tt.ofStream)
			}
			stored := natstest.Must(natstest.Stream(t, js, cfg.Name).GetLastMsgForSubject(t.Context(), cfg.Subjects[0]))(t)
			if got := stored.Header.Get(jetstream.MsgTTLHeader); got != tt.want.String() {
				t.Errorf("the copy has the TTL %q, want %v", got, tt.want)
			}
			if m := receiveMail(t, b); m.Header != nil {
				t.Errorf("the receiver got the header %v, want none", m.Header)
			}
		})
	}
}
