package election_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const fenceSubject = "orders.fence"

// createOrdersStream creates the stream, and returns a JetStream client and a handle on the stream.
func createOrdersStream(t *testing.T, nc *nats.Conn, tune ...func(*jetstream.StreamConfig)) (jetstream.JetStream, jetstream.Stream) {
	t.Helper()
	js := natstest.JetStream(t, nc)
	cfg := jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}}
	for _, f := range tune {
		f(&cfg)
	}
	s := natstest.Must(js.CreateOrUpdateStream(within(t, 30*time.Second), cfg))(t)
	return js, s
}

func fence(t *testing.T, js jetstream.JetStream, term *election.Term) *election.StreamPublisher {
	t.Helper()
	return natstest.Must(election.FenceStream(within(t, 20*time.Second), js, term, "ORDERS", fenceSubject))(t)
}

func publish(t *testing.T, p *election.StreamPublisher, data string) {
	t.Helper()
	if _, err := p.Publish(within(t, 20*time.Second), "orders.new", []byte(data)); err != nil {
		t.Errorf("Publish %s: %v", data, err)
	}
}

// wantOrders checks how many messages the stream has under orders.new.
func wantOrders(t *testing.T, s jetstream.Stream, want int) {
	t.Helper()
	info := natstest.Must(s.Info(within(t, 10*time.Second), jetstream.WithSubjectFilter("orders.new")))(t)
	if got := int(info.State.Subjects["orders.new"]); got != want {
		t.Errorf("%d messages are stored, want %d", got, want)
	}
}

func TestFencedStreamRefusesADeposedLeader(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		js, stream := createOrdersStream(t, s.Connect())
		a, la := joinLink(t, s, "a")
		ta := campaign(t, electionWithGrace(t, a, 0))
		pa := fence(t, js, ta)
		publish(t, pa, "1")
		la.Cut() // from the fabric; its stream it can reach
		tb := campaign(t, electionWithGrace(t, join(t, s, "b"), 0))
		pb := fence(t, js, tb)
		publish(t, pb, "2")
		for range 3 {
			if _, err := pa.Publish(within(t, time.Second), "orders.new", []byte("late")); !errors.Is(err, election.ErrFenced) || errors.Is(err, election.ErrUnknown) {
				t.Errorf("Publish of a deposed leader = %v, want ErrFenced", err)
			}
		}
		if _, err := election.FenceStream(within(t, time.Second), js, ta, "ORDERS", fenceSubject); !errors.Is(err, election.ErrFenced) {
			t.Errorf("FenceStream of a deposed leader = %v, want ErrFenced", err)
		}
		publish(t, pb, "3")
		// All publishers of one term can publish, each from many goroutines.
		pb2 := fence(t, js, tb)
		publish(t, pb2, "4")
		publishConcurrently(t, pb, 400)
		resign(t, tb)
		if _, err := pb.Publish(within(t, time.Second), "orders.new", []byte("late")); !errors.Is(err, election.ErrFenced) {
			t.Errorf("Publish after Resign = %v, want ErrFenced", err)
		}
		wantOrders(t, stream, 404)
	})
}

// The fence's record was removed. The leader stores another one. A leader that was deposed cannot publish
// even then.
func TestRemovedFenceIsStoredAgain(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		js, stream := createOrdersStream(t, s.Connect())
		a, la := joinLink(t, s, "a")
		ta := campaign(t, electionWithGrace(t, a, 0))
		pa := fence(t, js, ta)
		la.Cut()
		tb := campaign(t, electionWithGrace(t, join(t, s, "b"), 0))
		pb := fence(t, js, tb)
		for i := range 3 {
			natstest.Check(t, stream.Purge(within(t, time.Second), jetstream.WithPurgeSubject(fenceSubject)))
			if i == 1 {
				la.Heal()
			}
			for range 2 {
				if _, err := pa.Publish(within(t, 2*time.Second), "orders.new", []byte("late")); err == nil {
					t.Error("a deposed leader published where the fence was removed")
				}
			}
			publish(t, pb, fmt.Sprint(i))
		}
		wantOrders(t, stream, 3)
		resign(t, tb)
	})
}

// If an answer is lost, the message is still stored only once.
func TestPublishWithLostReplyIsStoredOnce(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		l := s.Link()
		js, stream := createOrdersStream(t, s.Connect(l.Options()...))
		term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
		p := fence(t, js, term)
		l.CutReplies()
		time.AfterFunc(3*time.Second, l.Heal)
		publish(t, p, "1")
		wantOrders(t, stream, 1)
		l.CutReplies()
		if _, err := p.Publish(within(t, time.Second), "orders.new", []byte("2")); !errors.Is(err, election.ErrUnknown) {
			t.Errorf("Publish without an answer = %v, want ErrUnknown", err)
		}
		l.Heal()
		// If the stream recognises no duplicates, no message is repeated.
		js, stream = createOrdersStream(t, s.Connect(l.Options()...), func(c *jetstream.StreamConfig) { c.Duplicates = time.Second })
		p = fence(t, js, term)
		l.CutReplies()
		time.AfterFunc(3*time.Second, l.Heal)
		if _, err := p.Publish(within(t, time.Minute), "orders.new", []byte("3")); !errors.Is(err, election.ErrUnknown) {
			t.Errorf("Publish without an answer and a window = %v, want ErrUnknown", err)
		}
		time.Sleep(5 * time.Second)
		wantOrders(t, stream, 3)
		resign(t, term)
	})
}

func TestFenceStreamIsChecked(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		nc := s.Connect()
		js, _ := createOrdersStream(t, nc)
		n := join(t, s, "a")
		term := campaign(t, electionWithGrace(t, n, 0))
		for _, subject := range []string{"", "orders.*", "orders.>", "orders fence"} {
			if _, err := election.FenceStream(t.Context(), js, term, "ORDERS", subject); !errors.Is(err, election.ErrConfig) {
				t.Errorf("FenceStream under %q = %v, want ErrConfig", subject, err)
			}
		}
		if _, err := election.FenceStream(within(t, time.Second), js, term, "NONE", fenceSubject); !errors.Is(err, jetstream.ErrStreamNotFound) {
			t.Errorf("FenceStream of no stream = %v", err)
		}
		queue := natstest.CreateStream(t, js, jetstream.StreamConfig{Name: "QUEUE", Subjects: []string{"queue.>"}, Retention: jetstream.WorkQueuePolicy})
		if _, err := election.FenceStream(t.Context(), js, term, queue.CachedInfo().Config.Name, "queue.fence"); !errors.Is(err, election.ErrConfig) {
			t.Errorf("FenceStream of a work queue = %v, want ErrConfig", err)
		}
		p := fence(t, js, term)
		if _, err := p.Publish(t.Context(), fenceSubject, nil); !errors.Is(err, election.ErrConfig) {
			t.Errorf("Publish under the fence = %v, want ErrConfig", err)
		}
		other := elect(t, n, election.Config{Name: "y"})
		ty := campaign(t, other)
		if _, err := election.FenceStream(within(t, time.Second), js, ty, "ORDERS", fenceSubject); !errors.Is(err, election.ErrForeign) {
			t.Errorf("FenceStream over another election's fence = %v, want ErrForeign", err)
		}
		resign(t, ty)
		resign(t, term)
	})
}

// publishConcurrently publishes n messages from several goroutines.
func publishConcurrently(t *testing.T, p *election.StreamPublisher, n int) {
	t.Helper()
	const goroutines = 8
	var wg sync.WaitGroup
	for range goroutines {
		wg.Go(func() {
			for range n / goroutines {
				if _, err := p.Publish(within(t, 30*time.Second), "orders.new", []byte("x")); err != nil {
					t.Errorf("Publish: %v", err)
					return
				}
			}
		})
	}
	wg.Wait()
}

// contextWithoutDeadline returns a context that has no deadline, but is canceled if the test would
// otherwise hang.
func contextWithoutDeadline(t *testing.T) context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	watchdog := time.AfterFunc(20*time.Second, cancel)
	t.Cleanup(func() { watchdog.Stop(); cancel() })
	return ctx
}

// A message that can never be stored is refused at once, even without a deadline.
func TestFencedStreamRefusesOtherSubjects(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		js, stream := createOrdersStream(t, s.Connect(), func(c *jetstream.StreamConfig) { c.Subjects = []string{"orders.>", "log.*.x"} })
		term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
		refused := func(what string, err error) {
			t.Helper()
			if !errors.Is(err, election.ErrConfig) || errors.Is(err, election.ErrUnknown) {
				t.Errorf("%s = %v, want ErrConfig alone", what, err)
			}
		}
		for _, subject := range []string{"elsewhere", "orders", "log.x", "log.a.b", "log.a.x.y"} {
			_, err := election.FenceStream(contextWithoutDeadline(t), js, term, "ORDERS", subject)
			refused("FenceStream under "+subject, err)
		}
		p := fence(t, js, term)
		for _, subject := range []string{"elsewhere", "orders", "log.a.b", "orders.>", "orders..x", "orders.x ", ""} {
			began := time.Now()
			_, err := p.Publish(contextWithoutDeadline(t), subject, nil)
			refused("Publish to "+subject, err)
			checkPrompt(t, "Publish to "+subject, began)
		}
		for _, header := range []string{"Nats-Expected-Last-Sequence", "Nats-Expected-Last-Subject-Sequence", "Nats-Expected-Stream", "Nats-Rollup", "Fabric-Record"} {
			m := nats.NewMsg("orders.new")
			m.Header.Set(header, "77")
			_, err := p.PublishMsg(contextWithoutDeadline(t), m)
			refused("PublishMsg with "+header, err)
		}
		wantOrders(t, stream, 0)
		if _, err := p.Publish(contextWithoutDeadline(t), "log.a.x", nil); err != nil {
			t.Errorf("Publish to log.a.x = %v", err)
		}
		resign(t, term)
	})
}

// The stream's subjects change while a publisher exists. If nobody has received a message, its outcome is
// not in doubt.
func TestFencedStreamChangesItsSubjects(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		js, _ := createOrdersStream(t, s.Connect())
		term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
		p := fence(t, js, term)
		createOrdersStream(t, s.Connect(), func(c *jetstream.StreamConfig) { c.Subjects = []string{fenceSubject, "orders.old", "bills"} })
		if _, err := p.Publish(contextWithoutDeadline(t), "bills", nil); err != nil {
			t.Errorf("Publish to a subject that the stream has got since = %v", err)
		}
		createOrdersStream(t, s.Connect(), func(c *jetstream.StreamConfig) { c.Subjects = []string{fenceSubject} })
		if _, err := p.Publish(within(t, 100*time.Millisecond), "bills", nil); !errors.Is(err, jetstream.ErrNoStreamResponse) || errors.Is(err, election.ErrUnknown) {
			t.Errorf("Publish that nobody received = %v, want ErrNoStreamResponse without ErrUnknown", err)
		}
		if _, err := p.Publish(contextWithoutDeadline(t), "bills", nil); !errors.Is(err, election.ErrConfig) || errors.Is(err, election.ErrUnknown) {
			t.Errorf("Publish to a subject that the stream has lost = %v, want ErrConfig", err)
		}
		natstest.DeleteStream(t, js, "ORDERS")
		if _, err := p.Publish(contextWithoutDeadline(t), fenceSubject+".x", nil); !errors.Is(err, jetstream.ErrStreamNotFound) || errors.Is(err, election.ErrUnknown) {
			t.Errorf("Publish to a stream that was deleted = %v, want ErrStreamNotFound", err)
		}
		resign(t, term)
	})
}

// On three servers, only one write under a guard may be in flight at a time. The leader of the stream may
// step down at any moment, and reads may be old.
func TestFencingOnACluster(t *testing.T) {
	natstest.Slow(t)
	c := natstest.StartCluster(t, 3)
	c.WaitReady()
	member := func(pid string) *fabric.Node {
		n, err := fabric.Join(within(t, time.Minute), fabric.Config{
			Cluster: "c", PID: fabric.PID(pid), URL: c.URL(), Lease: 20 * time.Second, Logger: natstest.Logger(t, pid),
			NATS: []nats.Option{nats.IgnoreDiscoveredServers()},
		})
		natstest.Check(t, err)
		t.Cleanup(func() { n.Leave(within(t, 5*time.Second)) })
		return n
	}
	js, stream := createOrdersStream(t, c.Connect(), func(c *jetstream.StreamConfig) { c.Replicas = 3 })
	ea, eb := electionWithGrace(t, member("a"), 0), electionWithGrace(t, member("b"), 0)
	ta := campaign(t, ea)
	pa := fence(t, js, ta)
	c.StepDown("ORDERS")
	publishConcurrently(t, pa, 80)
	c.StepDown("KV_fab_c_production")
	const puts = 30
	done := make(chan error)
	for i := range puts {
		go func() { done <- ta.Put(within(t, time.Minute), fmt.Sprint("k", i%5), fmt.Append(nil, i)) }()
	}
	for range puts {
		if err := <-done; err != nil {
			t.Errorf("Put: %v", err)
		}
	}
	put(t, ta, "cursor", "80")
	next := campaignInBackground(t, eb)
	natstest.Must(ta.Transfer(within(t, 30*time.Second), "b"))(t)
	tb := <-next
	wantStored(t, tb, "cursor", "80")
	pb := fence(t, js, tb)
	if _, err := pa.Publish(within(t, 10*time.Second), "orders.new", []byte("late")); !errors.Is(err, election.ErrFenced) {
		t.Errorf("Publish of the leader before = %v, want ErrFenced", err)
	}
	publish(t, pb, "mine")
	wantOrders(t, stream, 81)
	resign(t, tb)
}

// In each case the stream's sequence numbers fall below that of the publisher's fence.
func TestLeaderPublishesToARecreatedStream(t *testing.T) {
	natstest.Long(t)
	for _, content := range []string{"no fence", "an earlier term's fence", "this term's fence"} {
		natstest.RunBubble(t, content, func(t *testing.T, s *natstest.Server) {
			js, stream := createOrdersStream(t, s.Connect())
			e := electionWithGrace(t, join(t, s, "a"), 0)
			earlier := campaign(t, e)
			publishConcurrently(t, fence(t, js, earlier), 8)
			earlierFence := natstest.Must(stream.GetLastMsgForSubject(t.Context(), fenceSubject))(t)
			resign(t, earlier)
			term := campaign(t, e)
			defer resign(t, term)
			p := fence(t, js, term)

			natstest.DeleteStream(t, js, "ORDERS")
			_, stream = createOrdersStream(t, js.Conn())
			switch content {
			case "an earlier term's fence":
				natstest.Must(js.Publish(t.Context(), fenceSubject, earlierFence.Data))(t)
			case "this term's fence":
				fence(t, js, term)
			}

			publish(t, p, "1")
			publish(t, p, "2")
			wantOrders(t, stream, 2)
		})
	}
}

// The nats command allows direct reads by default, and nats.go does not.
func TestLeaderPublishesToAStreamRecreatedWithoutDirectReads(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		js, _ := createOrdersStream(t, s.Connect(), func(c *jetstream.StreamConfig) { c.AllowDirect = true })
		term := campaign(t, electionWithGrace(t, join(t, s, "a"), 0))
		defer resign(t, term)
		p := fence(t, js, term)

		natstest.DeleteStream(t, js, "ORDERS")
		_, stream := createOrdersStream(t, js.Conn())

		publish(t, p, "1")
		wantOrders(t, stream, 1)
	})
}

// Both fences have the sequence 1, so the server would accept the deposed leader's message.
func TestRecreatedStreamRefusesADeposedLeader(t *testing.T) {
	natstest.Long(t)
	for name, tt := range map[string]struct{ suspend, hadDirectReads bool }{
		"lost term":            {},
		"suspended term":       {suspend: true},
		"no more direct reads": {hadDirectReads: true},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			js, _ := createOrdersStream(t, s.Connect(), func(c *jetstream.StreamConfig) { c.AllowDirect = tt.hadDirectReads })
			a, link := joinLink(t, s, "a")
			e := electionWithGrace(t, a, 0)
			if tt.suspend {
				e = electionWithHoldOnSuspend(t, a)
			}
			terms := make(chan *election.Term)
			startLead(t.Context(), e, func(_ context.Context, term *election.Term) error {
				terms <- term
				<-t.Context().Done() // the work ignores the end of its term
				return nil
			})
			deposed := fence(t, js, natstest.Await(t, "the first term", terms))
			link.Cut()
			term := campaign(t, electionWithGrace(t, join(t, s, "b"), 0))
			defer resign(t, term)
			publish(t, deposed, "not fenced yet")

			natstest.DeleteStream(t, js, "ORDERS")
			_, stream := createOrdersStream(t, js.Conn())
			publish(t, fence(t, js, term), "1")

			if _, err := deposed.Publish(within(t, time.Second), "orders.new", nil); !errors.Is(err, election.ErrFenced) {
				t.Errorf("Publish of a deposed leader = %v, want ErrFenced", err)
			}
			wantOrders(t, stream, 1)
		})
	}
}

func TestPublishOfAHeldTermIsOneRequest(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		js, _ := createOrdersStream(t, s.Connect())
		n := join(t, s, "a")
		var left <-chan error
		electionWithGrace(t, n, 0).Lead(t.Context(), func(ctx context.Context, term *election.Term) error {
			p := fence(t, js, term)
			before := js.Conn().Stats().OutMsgs
			publish(t, p, "while leading")
			left = natstest.Go(func() error { return n.Leave(t.Context()) })
			<-ctx.Done()
			publish(t, p, "while finishing")

			if got := js.Conn().Stats().OutMsgs - before; got != 2 {
				t.Errorf("two messages took %d requests, want 2", got)
			}
			return nil
		})
		natstest.Check(t, natstest.Await(t, "Leave", left))
	})
}
