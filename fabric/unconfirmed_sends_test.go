package fabric_test

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/classic/cluster"
	"github.com/natsfabric/natsfabric/fabric/classic/clustertalk"
	"github.com/natsfabric/natsfabric/fabric/classic/raft"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

const (
	unconfirmedWarning = `level=WARN msg="closing with sent messages`

	// endTimeout is how long a sender may take to end. It is shorter than the lease.
	endTimeout = 3 * time.Second
)

// An openSender joins with cfg, and returns functions that send to the PID 2 and end the sender.
type openSender func(t *testing.T, cfg fabric.Config) (send func([]byte), end func(context.Context) error)

func openNode(end func(*fabric.Node, context.Context) error) openSender {
	return func(t *testing.T, cfg fabric.Config) (func([]byte), func(context.Context) error) {
		n := natstest.Must(fabric.Join(t.Context(), cfg))(t)
		send := func(data []byte) { natstest.Check(t, n.Send(t.Context(), "2", data)) }
		return send, func(ctx context.Context) error { return end(n, ctx) }
	}
}

// thenLeave ends an adapter as one of Open does, whose signal handler cannot run in fake time.
func thenLeave(closeAdapter func(context.Context) error, n *fabric.Node) func(context.Context) error {
	return func(ctx context.Context) error { return errors.Join(closeAdapter(ctx), n.Leave(ctx)) }
}

func openCluster(t *testing.T, cfg fabric.Config) (func([]byte), func(context.Context) error) {
	n := natstest.Must(fabric.Join(t.Context(), cfg))(t)
	c := natstest.Must(cluster.New(n, cluster.Config{Timeout: endTimeout}))(t)
	send := func(data []byte) { natstest.Check(t, c.Send("2", data)) }
	return send, thenLeave(func(context.Context) error { return c.Close() }, n)
}

func openClusterTalk(t *testing.T, cfg fabric.Config) (func([]byte), func(context.Context) error) {
	n := natstest.Must(fabric.Join(t.Context(), cfg))(t)
	m := natstest.Must(clustertalk.New(n, clustertalk.Config{}))(t)
	send := func(data []byte) { m.Outbox() <- &clustertalk.Envelope{Pid: 2, Msg: data} }
	return send, thenLeave(m.Close, n)
}

func openRaft(t *testing.T, cfg fabric.Config) (func([]byte), func(context.Context) error) {
	n := natstest.Must(fabric.Join(t.Context(), cfg))(t)
	m := natstest.Must(raft.New(n, raft.Config{}))(t)
	send := func(data []byte) { m.Outbox() <- &raft.Envelope{SendTo: 2, Msg: string(data)} }
	return send, thenLeave(m.Close, n)
}

// An obstacle keeps messages in flight while their sender ends.
type obstacle struct {
	severReceiver, severSender bool
	backlog                    bool // the receiver has no memory for the last message
	lasts                      time.Duration
}

// However a sender ends, each message in flight arrives or is counted in a report. The command has
// the same table for pipe and send.
func TestEndingWithMessagesInFlight(t *testing.T) {
	natstest.Medium(t)
	const brief, long = time.Second, time.Minute
	senders := map[string]openSender{
		"Leave": openNode((*fabric.Node).Leave), "Drain": openNode((*fabric.Node).Drain),
		"cluster": openCluster, "clustertalk": openClusterTalk, "raft": openRaft,
	}
	obstacles := map[string]obstacle{
		"receiver reconnects":   {severReceiver: true, lasts: brief},
		"receiver stays away":   {severReceiver: true, lasts: long},
		"sender reconnects":     {severSender: true, lasts: brief},
		"sender stays away":     {severSender: true, lasts: long},
		"receiver catches up":   {backlog: true, lasts: brief},
		"receiver stays behind": {backlog: true, lasts: long},
	}
	for way, open := range senders {
		for name, o := range obstacles {
			natstest.RunBubble(t, way+"/"+name, func(t *testing.T, s *natstest.Server) {
				missing, reported, err := endBehindObstacle(t, s, open, o)
				if reported < missing || o.lasts == long && reported != missing {
					t.Errorf("%d messages were reported, want the %d that are missing", reported, missing)
				}
				switch {
				case o.lasts == long && missing == 0:
					t.Error("all messages arrived, want the obstacle to stop some")
				case o.lasts == long && err == nil:
					t.Errorf("got no error, want one for %d missing messages", missing)
				case o.lasts == brief && reported > 0:
					t.Errorf("%d messages were reported (%v), want the sender to wait for them", reported, err)
				}
			})
		}
	}
}

// endBehindObstacle returns how many messages did not arrive, how many the sender has reported in
// any way, and the error with which it ended.
func endBehindObstacle(t *testing.T, s *natstest.Server, open openSender, o obstacle) (missing, reported int, err error) {
	const count, largeSize = 3, 300 << 10
	receiver, receiverLink := joinLink(t, s, "2", func(c *fabric.Config) { c.Inbox.Bytes = count*largeSize - 1 })
	senderLink := s.Link()
	var undeliverable, arrived atomic.Int64
	cfg := fabric.Config{Cluster: "c", PID: "1", Mode: fabric.Reliable, NATS: senderLink.Options()}
	cfg.OnUndeliverable = func(fabric.Undeliverable) { undeliverable.Add(1) }
	capture, warnings := captureLines(unconfirmedWarning)
	capture(&cfg)
	send, end := open(t, cfg)

	data := []byte("x")
	switch {
	case o.severReceiver:
		receiverLink.Sever()
	case o.severSender:
		senderLink.Sever()
	case o.backlog:
		data = []byte(strings.Repeat("x", largeSize))
	}
	removal := time.AfterFunc(o.lasts, func() {
		receiverLink.Heal()
		senderLink.Heal()
		for _, err := range receiver.Messages(t.Context()) {
			if err == nil {
				arrived.Add(1)
			}
		}
	})
	time.Sleep(time.Millisecond)
	for range count {
		send(data)
	}
	time.Sleep(time.Millisecond)
	err = end(within(t, endTimeout))
	if removal.Stop() {
		removal.Reset(0)
	}
	time.Sleep(time.Second)

	reported = int(undeliverable.Load())
	if lost, ok := errors.AsType[*fabric.DrainError](err); ok {
		reported = max(reported, lost.Unacknowledged) // Leave reports them in both ways
	}
	for _, line := range warnings() {
		_, number, _ := strings.Cut(line, "messages=")
		reported += natstest.Must(strconv.Atoi(number))(t)
	}
	return count - int(arrived.Load()), reported, err
}

// The receiver is far away, so the acknowledgement arrives well after Leave has begun.
func TestHealthyLeaveWaitsOneRoundTrip(t *testing.T) {
	natstest.Medium(t)
	const delay = 150 * time.Millisecond
	for name, row := range map[string]struct{ passive, earlierFault bool }{
		"member": {}, "passive": {passive: true}, "after a reconnect": {earlierFault: true},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			b, link := joinLink(t, s, "b")
			capture, lines := captureLines("closing with sent messages")
			a := join(t, s, "a", capture, func(c *fabric.Config) { c.Passive = row.passive })
			send := func() { mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", Mode: fabric.Reliable}) }
			if row.earlierFault {
				link.Sever()
				time.AfterFunc(time.Second, link.Heal)
				send()
				natstest.Must(b.Receive(within(t, time.Minute)))(t)
				time.Sleep(fabric.DefaultLease)
			}
			link.Delay(delay)

			send()
			began := time.Now()
			natstest.Check(t, a.Leave(t.Context()))
			if took := time.Since(began); took < delay || took >= 3*delay {
				t.Errorf("Leave took %v, want a round trip with a delay of %v", took, delay)
			}
			if got := lines(); len(got) > 0 {
				t.Errorf("logged %q, want nothing", got)
			}
			natstest.Must(b.Receive(within(t, time.Minute)))(t)
		})
	}
}

func TestLeaveWarnsOfOtherLosses(t *testing.T) {
	natstest.Medium(t)
	for name, row := range map[string]struct {
		message fabric.Message
		fault   func(sender, receiver *natstest.Link)
		want    string
	}{
		"frozen receiver": {
			message: fabric.Message{To: "b", Mode: fabric.Reliable},
			fault:   func(_, receiver *natstest.Link) { receiver.Cut() },
			want:    "messages=2", // OnUndeliverable has got the first
		},
		"offline buffer": {
			message: fabric.Message{To: "b", TTL: time.Hour},
			fault:   func(sender, _ *natstest.Link) { sender.Sever() },
			want:    "messages=3",
		},
		"reports behind a slow OnUndeliverable": {
			message: fabric.Message{To: "absent", Mode: fabric.Reliable},
			fault:   func(_, _ *natstest.Link) {},
			want:    "messages=2",
		},
	} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			capture, lines := captureLines(unconfirmedWarning)
			a, senderLink := joinLink(t, s, "a", capture, func(c *fabric.Config) {
				c.OnUndeliverable = func(fabric.Undeliverable) { time.Sleep(3 * time.Second) }
			})
			_, receiverLink := joinLink(t, s, "b")
			row.fault(senderLink, receiverLink)
			time.Sleep(time.Millisecond)
			for range 3 {
				mustSendMsg(t, t.Context(), a, new(row.message))
			}
			time.Sleep(time.Second)

			a.Leave(within(t, time.Second))
			checkLineEndings(t, lines(), row.want)
		})
	}
}

func TestFinishSends(t *testing.T) {
	natstest.Medium(t)
	start := func(t *testing.T, from *fabric.Node, to fabric.PID) <-chan int {
		mustSendMsg(t, t.Context(), from, &fabric.Message{To: to, Mode: fabric.Reliable})
		ctx := within(t, time.Minute)
		return natstest.Go(func() int { return inside.Host(from).FinishSends(ctx) })
	}
	check := func(t *testing.T, result <-chan int, limit time.Duration, want int) {
		t.Helper()
		if got := natstest.AwaitWithin(t, limit, "FinishSends", result); got != want {
			t.Errorf("%d messages were not delivered, want %d", got, want)
		}
	}

	natstest.RunBubble(t, "two nodes end together", func(t *testing.T, s *natstest.Server) {
		a, link, b := joinTwo(t, s)
		link.Delay(20 * time.Millisecond)
		fromA, fromB := start(t, a, "b"), start(t, b, "a")
		// Each may reject the other's message, but neither waits for its timeout.
		natstest.AwaitWithin(t, time.Second, "FinishSends of a", fromA)
		natstest.AwaitWithin(t, time.Second, "FinishSends of b", fromB)
	})
	natstest.RunBubble(t, "a waiting node accepts no messages", func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		_, link := joinLink(t, s, "c")
		link.Sever()
		result := start(t, b, "c")
		time.Sleep(time.Millisecond)
		for _, mode := range []fabric.Mode{fabric.Fast, fabric.Acked, fabric.Reliable} {
			err := a.SendMsg(t.Context(), &fabric.Message{To: "b", Mode: mode})
			time.Sleep(10 * time.Millisecond)
			if err := errors.Join(err, a.Flush(t.Context())); !errors.Is(err, fabric.ErrInboxFull) {
				t.Errorf("a message of mode %v before the node unsubscribes: got %v, want ErrInboxFull", mode, err)
			}
		}

		time.Sleep(time.Second)
		if err := a.SendMsg(t.Context(), &fabric.Message{To: "b", Mode: fabric.Acked}); !errors.Is(err, fabric.ErrUnreachable) {
			t.Errorf("a message to the waiting node: got %v, want ErrUnreachable", err)
		}
		link.Heal()
		check(t, result, fabric.DefaultLease, 0)
	})
	for name, reads := range map[string]bool{"a replay finishes": true, "a replay is stuck": false} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			const count = 1000 // several windows
			a := startAbsence(t, s, absenceConfig{})
			a.broadcast(t, count)
			a.end(t)
			time.Sleep(time.Second)
			if reads {
				a.arrived.collect(t, a.away, time.Millisecond)
			}

			undelivered := inside.Host(a.sender).FinishSends(within(t, endTimeout))
			natstest.Check(t, a.sender.Leave(t.Context()))
			if reads && undelivered > 0 {
				t.Errorf("%d messages were not delivered, want the sender to wait for them", undelivered)
			}
			missing := count - int(a.away.Stats().Received)
			if got := len(a.reported.get()); got != missing {
				t.Errorf("%d messages were reported, want the %d that are missing", got, missing)
			}
		})
	}
	natstest.RunBubble(t, "a waiting node fetches no durable messages", func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a"), join(t, s, "b", mailbox)
		_, link := joinLink(t, s, "c")
		link.Sever()
		result := start(t, b, "c")
		time.Sleep(100 * time.Millisecond)
		mustSendMail(t, a, "b", "order")
		time.Sleep(time.Second)
		link.Heal()
		check(t, result, fabric.DefaultLease, 0)

		leave(t, b)
		if got := receiveMail(t, join(t, s, "b", mailbox)).Attempt(); got != 1 {
			t.Errorf("the successor got attempt %d, want 1", got)
		}
	})
	natstest.RunBubble(t, "the lease ends", func(t *testing.T, s *natstest.Server) {
		a, link, _ := joinTwo(t, s)
		link.Cut()
		check(t, start(t, a, "b"), fabric.DefaultLease, 1)
	})
}
