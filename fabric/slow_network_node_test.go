package fabric_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// connectOver makes a node connect over a link that shape has changed.
func connectOver(s *natstest.Server, shape func(*natstest.Link)) func(*fabric.Config) {
	return func(c *fabric.Config) {
		l := s.Link()
		shape(l)
		c.NATS, c.Logger = l.Options(), nil
	}
}

func limitRate(rate int) func(*natstest.Link) { return func(l *natstest.Link) { l.Rate(rate) } }

// trackMinLeaseLeft returns a function that reports the least time that was left of n's lease since this
// call.
func trackMinLeaseLeft(n *fabric.Node) func() time.Duration {
	end, result := make(chan struct{}), make(chan time.Duration)
	go func() {
		for least := n.LeaseLeft(); ; least = min(least, n.LeaseLeft()) {
			select {
			case <-end:
				result <- least
				return
			case <-time.After(50 * time.Millisecond):
			}
		}
	}()
	return sync.OnceValue(func() time.Duration { close(end); return <-result })
}

// sendStream sends size bytes to the node named to as a stream.
func sendStream(ctx context.Context, n *fabric.Node, to fabric.PID, data []byte) error {
	w, err := n.OpenStream(ctx, to, "file", int64(len(data)))
	if err != nil {
		return err
	}
	_, err = w.Write(data)
	return errors.Join(err, w.Close())
}

// discardStreams reads all streams to n, until the test ends.
func discardStreams(t *testing.T, n *fabric.Node) {
	for {
		r, err := n.AcceptStream(t.Context())
		if err != nil {
			return
		}
		go func() {
			defer r.Close()
			if got, err := io.Copy(io.Discard, r); err != nil || got != r.Size {
				t.Errorf("read %d of %d bytes: %v", got, r.Size, err)
			}
		}()
	}
}

// TestSlowNetworkKeepsLease checks that a member which receives files over a slow network renews its lease in
// time, and still uses the full bandwidth.
func TestSlowNetworkKeepsLease(t *testing.T) {
	natstest.Long(t)
	for _, c := range []struct{ rate, senders, size int }{
		{2e6, 1, 40e6}, {2e6, 6, 4e6}, {500e3, 1, 6e6},
	} {
		t.Run(fmt.Sprintf("%d senders at %d", c.senders, c.rate), func(t *testing.T) {
			if c.senders > 1 {
				natstest.Slow(t)
			}
			natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
				var senders []*fabric.Node
				for i := range c.senders {
					senders = append(senders, join(t, s, fmt.Sprint("hub", i)))
				}
				site := join(t, s, "site", connectOver(s, limitRate(c.rate)))
				go discardStreams(t, site)
				least, began, data := trackMinLeaseLeft(site), time.Now(), make([]byte, c.size)
				var wg sync.WaitGroup
				for _, n := range senders {
					wg.Go(func() {
						if err := sendStream(t.Context(), n, "site", data); err != nil {
							t.Error(err)
						}
					})
				}
				wg.Wait()
				took, ideal := time.Since(began), time.Duration(c.senders*c.size)*time.Second/time.Duration(c.rate)
				t.Logf("took %v, at least %v of the lease were left", took, least())
				if least() < fabric.DefaultLease/4 || took > ideal*21/20 {
					t.Errorf("took %v, and only %v of the lease were left; want %v, and a quarter of the lease", took, least(), ideal)
				}
			})
		})
	}
}

// TestSlowLinks tries every way of sending with the sender or the receiver on a network with low bandwidth
// or high latency. No context has a deadline, and at low bandwidth large messages take longer than
// DefaultRequestTimeout.
func TestSlowLinks(t *testing.T) {
	natstest.Slow(t)
	shapes := map[string]func(*natstest.Link){
		"2 MB a second": limitRate(2e6),
		"300 ms": func(l *natstest.Link) {
			l.Delay(300 * time.Millisecond)
			l.DelayHandshake(300 * time.Millisecond)
		},
	}
	for name, shape := range shapes {
		for _, slow := range []string{"a", "b"} {
			t.Run(name+" at "+slow, func(t *testing.T) {
				if slow == "b" || name == "300 ms" {
					natstest.Slow(t)
				}
				natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
					tune := func(c *fabric.Config) {
						if c.Mailbox.On = c.PID == "b"; string(c.PID) == slow {
							connectOver(s, shape)(c)
						}
					}
					a, b := join(t, s, "a", tune), join(t, s, "b", tune)
					await(t, a, "a", "b")
					leastA, leastB := trackMinLeaseLeft(a), trackMinLeaseLeft(b)
					tryAll(t, a, b)
					if least := min(leastA(), leastB()); least < fabric.DefaultLease/4 {
						t.Errorf("only %v of a lease were left", least)
					}
				})
			})
		}
	}
}

// tryAll sends from a to b in every way.
func tryAll(t *testing.T, a, b *fabric.Node) {
	ctx, large := t.Context(), bytes.Repeat([]byte("0123456789"), 1_200_000)
	got := make(chan []byte, 1000) // has room for all messages
	handle := func(_ context.Context, m *fabric.Message) ([]byte, error) {
		if string(m.Data) == "much" {
			return large, nil
		}
		got <- m.Data
		return nil, nil
	}
	go func() { _ = b.Handle(ctx, 2, handle) }()
	go func() { _ = b.Serve(ctx, "store", 1, handle) }()
	go discardStreams(t, b)
	arrives := func(how string, n int, data []byte, send func() error) {
		t.Helper()
		for range n {
			if err := send(); err != nil {
				t.Errorf("%s of %d bytes: %v", how, len(data), err)
				return
			}
		}
		if err := a.Flush(ctx); err != nil {
			t.Errorf("Flush after %s of %d bytes: %v", how, len(data), err)
		}
		for range n {
			if m := natstest.Await(t, fmt.Sprintf("%s of %d bytes", how, len(data)), got); !bytes.Equal(m, data) {
				t.Errorf("%s of %d bytes: something else arrived", how, len(data))
			}
		}
	}
	for _, c := range []struct {
		mode    fabric.Mode
		n, size int
	}{
		{fabric.Fast, 500, 1000}, {fabric.Fast, 1, len(large)}, {fabric.Acked, 5, 200_000}, {fabric.Acked, 1, len(large)},
		{fabric.Reliable, 600, 10_000}, {fabric.Reliable, 1, len(large)}, {fabric.Durable, 3, 900_000},
	} {
		m := &fabric.Message{To: "b", Mode: c.mode, Data: large[:c.size]}
		arrives(c.mode.String(), c.n, m.Data, func() error { return a.SendMsg(ctx, m) })
	}
	arrives("anycast", 1, large[:900_000], func() error { _, err := a.Anycast(ctx, "store", large[:900_000]); return err })
	arrives("two requests at once", 1, large, func() error {
		other := natstest.Go(func() error { _, err := a.Request(ctx, "b", large); return err })
		_, err := a.Request(ctx, "b", large)
		if err = errors.Join(err, <-other); err == nil {
			<-got
		}
		return err
	})
	var wg sync.WaitGroup
	for range 2 { // the second answer waits for the first
		wg.Go(func() {
			if m, err := a.Request(ctx, "b", []byte("much")); err != nil || !bytes.Equal(m.Data, large) {
				t.Errorf("request with a large answer: %v", err)
			}
		})
	}
	wg.Wait()
	for m, err := range a.Gather(ctx, fabric.Query{}, []byte("much")) {
		if err != nil || !bytes.Equal(m.Data, large) {
			t.Errorf("Gather with a large answer: %v", err)
		}
	}
	if err := sendStream(ctx, a, "b", large[:5e6]); err != nil {
		t.Error(err)
	}
}

// A connection that receives nothing is not closed while it is still sending.
func TestSlowNetworkIsNotSilence(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := join(t, s, "b", leaseOf(time.Minute)) // so its renewals are no sign of life
		a := join(t, s, "a", connectOver(s, limitRate(1e6)), passive)
		const count = 80
		for range count {
			mustSend(t, t.Context(), a, "b", make([]byte, 100_000))
			synctest.Wait()
		}
		if err := a.Flush(within(t, time.Minute)); err != nil {
			t.Errorf("Flush = %v, and %d of %d messages have arrived", err, b.Stats().Received, count)
		}
	})
}

// Thousands of streams to one peer share one in-flight limit, so together they fill the network no more than one does.
func TestManyStreamsOnSlowNetwork(t *testing.T) {
	natstest.Long(t)
	for _, c := range []struct{ streams, size int }{{200, 40_000}, {2000, 40_000}, {fabric.MaxStreams, 10_000}} {
		t.Run(fmt.Sprint(c.streams), func(t *testing.T) {
			if c.streams > 200 {
				natstest.Slow(t)
			}
			natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
				const rate = 1_250_000
				hub, site := join(t, s, "hub"), join(t, s, "site", connectOver(s, limitRate(rate)))
				await(t, hub, "hub", "site")
				go discardStreams(t, site)
				go func() {
					_ = site.Handle(t.Context(), 1, func(context.Context, *fabric.Message) ([]byte, error) { return nil, nil })
				}()
				began, data := time.Now(), make([]byte, c.size)
				results := make(chan error, c.streams)
				for range c.streams {
					go func() { results <- sendStream(t.Context(), hub, "site", data) }()
				}
				for len(results) < c.streams && !t.Failed() {
					time.Sleep(100 * time.Millisecond)
					if _, err := hub.Request(within(t, 2*time.Second), "site", nil); err != nil {
						t.Errorf("a request %v after the streams began: %v", time.Since(began), err)
					}
				}
				if took, ideal := time.Since(began), time.Duration(c.streams*c.size)*time.Second/rate; took > ideal*5/4 {
					t.Errorf("took %v, want about %v", took, ideal)
				}
				for range c.streams {
					natstest.Check(t, <-results)
				}
			})
		})
	}
}

// A stream returns its part of the shared in-flight limit, however it ends or stalls.
func TestStalledStreamsDoNotBlockOthers(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		hub, site := join(t, s, "hub"), join(t, s, "site", connectOver(s, limitRate(1e6)))
		await(t, hub, "hub", "site")
		go func() {
			for r, err := site.AcceptStream(t.Context()); err == nil; r, err = site.AcceptStream(t.Context()) {
				switch r.Name {
				case "rejected":
					r.Abort()
				case "file":
					io.Copy(io.Discard, r)
					r.Close()
				}
			}
		}()
		data := make([]byte, 30_000)
		for _, name := range []string{"unread", "rejected", "canceled"} {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			for range 40 {
				w := natstest.Must(hub.OpenStream(ctx, "site", name, -1))(t)
				go func() {
					w.Write(data)
					w.Close()
				}()
			}
			if name == "canceled" {
				synctest.Wait()
				cancel()
			}
			if err := sendStream(within(t, 3*time.Second), hub, "site", data); err != nil {
				t.Errorf("a stream after 40 %s ones: %v", name, err)
			}
		}
	})
}

// Streams that wait for their turn notice by themselves that the reader has crashed, instead of one after the other.
func TestQueuedStreamsFailTogether(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var link *natstest.Link
		site := join(t, s, "site", connectOver(s, func(l *natstest.Link) { link = l; l.Rate(1e6) }))
		hub := join(t, s, "hub", passive) // so nobody records the crash
		const streams = 200
		results := make(chan error, streams)
		for range streams {
			go func() { results <- sendStream(t.Context(), hub, site.PID(), make([]byte, 30_000)) }()
		}
		time.Sleep(time.Second)
		link.Sever()
		time.Sleep(40 * time.Second)
		if got := len(results); got != streams {
			t.Errorf("%d streams have ended 40 s after the crash, want %d", got, streams)
		}
	})
}

// The member's renewals reach the server, but their replies wait behind a burst for three leases.
func TestSaturatedMemberGetsAllBroadcasts(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		link := s.Link()
		b := join(t, s, "b", func(c *fabric.Config) {
			c.NATS = []nats.Option{nats.InProcessServer(link)} // the tests' quick pings would reconnect
		})
		link.Rate(100_000)
		go b.HandleTopic(t.Context(), "bulk", 1, accept)
		time.Sleep(time.Second)
		for range 150 {
			natstest.Check(t, a.Publish(t.Context(), "bulk", make([]byte, 10_000)))
		}

		texts := numbers(20)
		for _, text := range texts {
			natstest.Check(t, a.SendMsg(t.Context(), &fabric.Message{To: fabric.Everyone, Mode: fabric.Reliable, Data: []byte(text)}))
			time.Sleep(time.Second)
		}
		for _, want := range texts {
			if m := natstest.Must(b.Receive(within(t, ttl)))(t); string(m.Data) != want {
				t.Fatalf("received %q, want %q", m.Data, want)
			}
		}
	})
}
