package natstest

import (
	"sync"
	"testing"
	"time"
)

func TestLinkSlowsOpenConnections(t *testing.T) {
	Bubble(t, func(t *testing.T, s *Server) {
		link := s.Link()
		nc := s.Connect(link.Options()...)
		time.Sleep(100 * time.Millisecond)

		for _, step := range []struct {
			delay time.Duration
			rate  int
			want  time.Duration
		}{
			{delay: 30 * time.Millisecond, want: 30 * time.Millisecond},
			{rate: 1000, want: 12 * time.Millisecond}, // PING and PONG have 6 bytes each
			{delay: 30 * time.Millisecond, rate: 1000, want: 42 * time.Millisecond},
			{},
		} {
			link.Delay(step.delay)
			link.Rate(step.rate)
			if got := Must(nc.RTT())(t); got != step.want {
				t.Errorf("with delay %v and rate %d, a round trip took %v, want %v", step.delay, step.rate, got, step.want)
			}
		}
	})
}

func TestLinkDelaysOverlappingRepliesAlike(t *testing.T) {
	Bubble(t, func(t *testing.T, s *Server) {
		const delay = 80 * time.Millisecond
		link := s.Link()
		link.Delay(delay)
		nc := s.Connect(link.Options()...)

		var wg sync.WaitGroup
		for i := range 10 {
			wg.Go(func() {
				if got, err := nc.RTT(); err != nil || got != delay {
					t.Errorf("round trip %d = %v, %v, want %v", i, got, err, delay)
				}
			})
			time.Sleep(delay / 7)
		}
		wg.Wait()
	})
}

func TestAbandonedConnectionDeliversLate(t *testing.T) {
	Bubble(t, func(t *testing.T, s *Server) {
		receiver := s.Connect()
		sub := Must(receiver.SubscribeSync("x"))(t)
		Flush(t, receiver)
		link := s.Link()
		sender := s.Connect(link.Options()...)

		link.Cut()
		Publish(t, sender, "x", []byte("old"))
		time.Sleep(time.Millisecond)
		deliver := link.Abandon()
		link.Heal()
		time.Sleep(time.Second)
		Publish(t, sender, "x", []byte("new"))
		Flush(t, sender)
		deliver()

		for _, want := range []string{"new", "old"} {
			if got := Must(sub.NextMsg(time.Second))(t); string(got.Data) != want {
				t.Fatalf("got the message %q, want %q", got.Data, want)
			}
		}
	})
}
