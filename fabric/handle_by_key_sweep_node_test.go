package fabric_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// backlogRequests is how many calls of requestLarge fill the backlog of HandleByKey.
const backlogRequests = 32

// requestLarge sends n a request of 512 KiB for key, and does not wait for the reply.
func requestLarge(t *testing.T, n *fabric.Node, key string, timeout time.Duration) {
	go n.RequestMsg(within(t, timeout), &fabric.Message{To: n.PID(), Type: key, Data: make([]byte, 512<<10)})
	synctest.Wait()
}

func TestHungKeyDoesNotStopOtherKeys(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Mailbox.On = true })
		release := make(chan struct{})
		var handled []string
		ended := natstest.Go(func() error {
			return b.HandleByKey(t.Context(), 2, keyIsType, func(ctx context.Context, m *fabric.Message) ([]byte, error) {
				if m.Type == "hung" {
					select {
					case <-release:
					case <-ctx.Done():
					}
					handled = append(handled, string(m.Data))
				}
				return nil, nil
			})
		})

		// These must survive, although the contexts of all but the last end before the sweep.
		var want []string
		for _, mode := range []fabric.Mode{fabric.Fast, fabric.Fast, fabric.Acked, fabric.Reliable, fabric.Durable} {
			mustSendMsg(t, within(t, time.Second), a, &fabric.Message{To: "b", Type: "hung", Mode: mode, Data: []byte(mode.String())})
			want = append(want, mode.String())
			time.Sleep(time.Second)
		}
		go a.RequestMsg(within(t, time.Hour), &fabric.Message{To: "b", Type: "hung", Data: []byte("patient")})
		want = append(want, "patient")
		time.Sleep(time.Second)

		for round := range uint64(2) {
			for range backlogRequests {
				requestLarge(t, b, "hung", time.Second)
			}
			if _, err := a.RequestMsg(within(t, 2*time.Second), &fabric.Message{To: "b", Type: "other"}); err != nil {
				t.Fatalf("round %d: a request to another key = %v, want a reply", round, err)
			}
			if got, want := b.Stats().Expired, (round+1)*backlogRequests; got != want {
				t.Errorf("round %d: Expired = %d, want %d", round, got, want)
			}
		}

		close(release)
		natstest.Check(t, b.Drain(within(t, time.Minute)))
		<-ended
		if !slices.Equal(handled, want) {
			t.Errorf("the hung key handled %.20q, want %q", handled, want)
		}
	})
}
