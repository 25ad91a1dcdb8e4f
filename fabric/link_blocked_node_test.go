package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// window is what a link to a node may carry whose inbox holds less.
const window = 256

// sendUntilBlocked joins a and b, and has a send to b, in mode Reliable, until a message waits for
// room, whose error is sent.
func sendUntilBlocked(t *testing.T, s *natstest.Server) (a, b *fabric.Node, lb *natstest.Link, result <-chan error) {
	t.Helper()
	a = join(t, s, "a", smallInbox)
	b, lb = joinLink(t, s, "b", smallInbox)
	await(t, a, "a", "b")
	for i := range window {
		mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", Mode: fabric.Reliable, Data: fmt.Append(nil, i)})
	}
	mustFlush(t, t.Context(), a) // all is acknowledged, and nothing taken
	waits := natstest.Go(func() error {
		return a.SendMsg(t.Context(), &fabric.Message{To: "b", Mode: fabric.Reliable, Data: fmt.Append(nil, window)})
	})
	select {
	case err := <-waits:
		t.Fatalf("the window is not full: %v", err)
	case <-time.After(time.Minute):
	}
	return a, b, lb, waits
}

func smallInbox(c *fabric.Config) { c.Inbox.Messages, c.Lease = 100, 5*time.Second }

// TestBlockedSendAfterALostGrant checks that a blocked sender resumes even if the receiver was disconnected
// when it granted more window.
func TestBlockedSendAfterALostGrant(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		_, b, lb, waits := sendUntilBlocked(t, s)
		lb.Sever()
		for i := range window {
			if m, err := b.Receive(t.Context()); err != nil || string(m.Data) != fmt.Sprint(i) {
				t.Fatalf("message %d: %v, %v", i, m, err)
			}
		}
		lb.Heal()
		natstest.Check(t, natstest.Await(t, "the end of the send", waits))
		if m, err := b.Receive(t.Context()); err != nil || string(m.Data) != fmt.Sprint(window) {
			t.Errorf("the last message: %v, %v", m, err)
		}
	})
}

// TestBlockedSendToTheDead: who waits for room that cannot be any more is told.
func TestBlockedSendToTheDead(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		_, _, lb, waits := sendUntilBlocked(t, s)
		lb.Sever()
		if err := natstest.Await(t, "the end of the send", waits); !errors.Is(err, fabric.ErrNoPeer) {
			t.Errorf("got %v, want ErrNoPeer", err)
		}
	})
}

// TestBlockedSendOutlivesTheReceiver: who waits for a receiver that lapses and is back
// goes on, whoever else sends meanwhile.
func TestBlockedSendOutlivesTheReceiver(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b, lb, waits := sendUntilBlocked(t, s)
		lb.Cut()
		await(t, a, "a")
		lb.Heal()
		await(t, a, "a", "b") // the same process, under another incarnation
		others := natstest.Go(func() error {
			return a.SendMsg(t.Context(), &fabric.Message{To: "b", Mode: fabric.Reliable, Data: fmt.Append(nil, window)})
		})
		time.Sleep(time.Second)
		for range window {
			receiveMail(t, b)
		}
		for range 2 {
			select {
			case err := <-waits:
				if err != nil && !errors.Is(err, fabric.ErrNoPeer) { // it was not there for a while
					t.Error(err)
				}
				waits = nil
			case err := <-others:
				natstest.Check(t, err)
				others = nil
			case <-time.After(time.Minute):
				t.Fatal("a sender still waits for room, which there is")
			}
		}
	})
}

// TestUnacknowledgedMessageIsNotReportedAsUndelivered: what was received by one who could not say so before it left is not
// reported as never delivered.
func TestUnacknowledgedMessageIsNotReportedAsUndelivered(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		told := make(chan fabric.Undeliverable, 1)
		a, la := joinLink(t, s, "a", smallInbox, func(c *fabric.Config) {
			c.Lease = time.Minute
			c.OnUndeliverable = func(u fabric.Undeliverable) { told <- u }
		})
		b, _ := joinLink(t, s, "b", smallInbox)
		await(t, a, "a", "b")
		la.CutReplies()
		mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", Mode: fabric.Reliable})
		receiveMail(t, b)
		leave(t, b)
		la.Kill()
		la.Heal()
		if u := natstest.Await(t, "a report", told); !errors.Is(u, fabric.ErrNoPeer) || !errors.Is(u, fabric.ErrUnknownOutcome) {
			t.Errorf("reported %v, want ErrNoPeer of unknown outcome", u)
		}
	})
}

// TestLargeCallToNobody: who awaits an answer to a large message is told that nobody gets
// it, as of a small one, and nobody else.
func TestLargeCallToNobody(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _ := joinLink(t, s, "a", smallInbox, func(c *fabric.Config) {
			c.OnUndeliverable = func(u fabric.Undeliverable) { t.Errorf("told of %v", u) }
		})
		large := make([]byte, 300<<10)
		for name, call := range map[string]func(context.Context) error{
			"request": func(ctx context.Context) error {
				_, err := a.Request(ctx, "nobody", large)
				return err
			},
			"acked": func(ctx context.Context) error {
				return a.SendMsg(ctx, &fabric.Message{To: "nobody", Mode: fabric.Acked, Data: large})
			},
		} {
			began := time.Now()
			err := call(within(t, time.Minute))
			if took := time.Since(began); !errors.Is(err, fabric.ErrNoPeer) || errors.Is(err, fabric.ErrUnknownOutcome) || took > time.Second {
				t.Errorf("%s: %v after %v, want ErrNoPeer at once", name, err, took)
			}
		}
		if st := a.Stats(); st.Undeliverable != 0 {
			t.Errorf("%d are counted as undeliverable", st.Undeliverable)
		}
	})
}

// TestReliableAfterALongIdleTime: a link that has not been used for long carries the next message,
// also of one who is no member.
func TestReliableAfterALongIdleTime(t *testing.T) {
	natstest.Slow(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const almostIdle = 4*time.Minute + 50*time.Second // together they are longer than the receiver keeps an idle link
		slow := leaseOf(time.Minute)
		p, _ := joinLink(t, s, "p", slow, passive)
		b, _ := joinLink(t, s, "b", slow)
		for i, rest := range []time.Duration{time.Minute, almostIdle, almostIdle, almostIdle, 15 * time.Minute, 0} {
			mustSendMsg(t, t.Context(), p, &fabric.Message{To: "b", Mode: fabric.Reliable, Data: fmt.Append(nil, i)})
			if err := p.Flush(t.Context()); err != nil {
				t.Fatalf("message %d: %v", i, err)
			}
			if m, err := b.Receive(within(t, time.Second)); err != nil || string(m.Data) != fmt.Sprint(i) {
				t.Fatalf("message %d: %v, %v", i, m, err)
			}
			time.Sleep(rest)
		}
	})
}

// TestFlushIsBounded: without a deadline of the caller's, Flush does not wait for a receiver
// that is cut off until its lease is over.
func TestFlushIsBounded(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a", leaseOf(time.Minute))
		_, link := joinLink(t, s, "b", leaseOf(time.Minute))
		await(t, a, "a", "b")
		link.Cut()
		mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", Mode: fabric.Reliable})
		began := time.Now()
		err := a.Flush(t.Context())
		if took := time.Since(began); took != fabric.DefaultRequestTimeout || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Flush returned %v after %v, want DeadlineExceeded after %v", err, took, fabric.DefaultRequestTimeout)
		}
	})
}

// TestFlushIsBoundedAfterProgress checks that the default timeout of Flush restarts when a receiver
// acknowledges.
func TestFlushIsBoundedAfterProgress(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		busy := make(chan struct{})
		long := leaseOf(time.Minute) // so that b keeps its connection
		a := join(t, s, "a", long, func(c *fabric.Config) { c.OnUndeliverable = func(fabric.Undeliverable) { <-busy } })
		defer close(busy)
		_, link := joinLink(t, s, "b", long)
		await(t, a, "a", "b")
		link.Cut()
		ctx := within(t, time.Minute)
		natstest.Check(t, errors.Join(a.SendMsg(ctx, &fabric.Message{To: "b", Mode: fabric.Reliable}), a.Send(ctx, "nobody", nil)))
		time.AfterFunc(2*time.Second, link.Heal)
		began := time.Now()
		err := a.Flush(t.Context())
		if took := time.Since(began); took != 2*time.Second+fabric.DefaultRequestTimeout || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Flush returned %v after %v, want DeadlineExceeded %v after the acknowledgement", err, took, fabric.DefaultRequestTimeout)
		}
	})
}

// TestSendToAMemberWithoutInbox: what goes to everyone is not for a member that takes no messages, and who sends
// to it alone learns that at once.
func TestSendToAMemberWithoutInbox(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, "a", mailbox), join(t, s, "b", mailbox)
		join(t, s, "off", func(c *fabric.Config) { c.Inbox.Off = true })
		await(t, a, "a", "b", "off")
		ctx := within(t, time.Second)
		for _, mode := range []fabric.Mode{fabric.Fast, fabric.Acked, fabric.Reliable, fabric.Durable} {
			for _, size := range []int{1, 2 << 20} {
				if mode == fabric.Durable && size > 1 {
					continue
				}
				m := fabric.Message{To: fabric.Everyone, Mode: mode, Data: make([]byte, size)}
				if err := errors.Join(a.SendMsg(ctx, &m), a.Flush(ctx)); err != nil {
					t.Errorf("%s, %d bytes to everyone: %v", mode, size, err)
				}
				if m := receiveMail(t, b); len(m.Data) != size {
					t.Errorf("received %d bytes, want %d", len(m.Data), size)
				} else if mode == fabric.Durable {
					done(t, m, nil)
				}
				if m.To = "off"; mode == fabric.Durable {
					continue
				}
				if err := errors.Join(a.SendMsg(ctx, &m), a.Flush(ctx)); !errors.Is(err, fabric.ErrUnreachable) || errors.Is(err, fabric.ErrUnknownOutcome) {
					t.Errorf("%s, %d bytes to who takes none: %v, want ErrUnreachable", mode, size, err)
				}
			}
		}
		if _, err := a.OpenStream(ctx, "off", "x", -1); !errors.Is(err, fabric.ErrUnreachable) {
			t.Errorf("OpenStream = %v, want ErrUnreachable", err)
		}
		awaitWaiting(t, a, "off", 0)
		go b.Handle(ctx, 1, accept)
		answers := 0
		for m, err := range a.Gather(ctx, fabric.Query{}, nil) {
			if answers++; err != nil || m.From != "b" {
				t.Errorf("Gather: %v, %v", m, err)
			}
		}
		if answers != 1 {
			t.Errorf("%d answers, want 1", answers)
		}
	})
}

// TestLargeBroadcastWithAFrozenMember: the others get a broadcast in parts meanwhile.
func TestLargeBroadcastWithAFrozenMember(t *testing.T) {
	natstest.Medium(t)
	for _, mode := range []fabric.Mode{fabric.Fast, fabric.Acked} {
		natstest.RunBubble(t, mode.String(), func(t *testing.T, s *natstest.Server) {
			a := join(t, s, "a")
			b, lb := joinLink(t, s, "b")
			c := join(t, s, "c")
			await(t, a, "a", "b", "c")
			lb.Cut()
			sent := natstest.Go(func() error {
				return a.SendMsg(t.Context(), &fabric.Message{To: fabric.Everyone, Mode: mode, Data: make([]byte, 2<<20)})
			})
			began := time.Now()
			receiveMail(t, c)
			if took := time.Since(began); took > time.Second {
				t.Errorf("c got it after %v", took)
			}
			lb.Heal()
			receiveMail(t, b)
			natstest.Check(t, <-sent)
		})
	}
}

// A process is killed whose lease is long. Until the lease has run out, the sender of a reliable message seldom
// reads the claim of the PID. Then it soon learns that the message was lost.
func TestLinkToKilled(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a", leaseOf(time.Minute))
		b, link := joinLink(t, s, "b", leaseOf(time.Minute))
		await(t, a, "a", "b")
		send := func() {
			mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", Mode: fabric.Reliable})
		}
		send()
		receiveMail(t, b)
		mustFlush(t, t.Context(), a) // now b has answered on the link
		var reads atomic.Int64
		raw := s.Connect()
		natstest.Subscribe(t, raw, "$JS.API.>", func(m *nats.Msg) {
			if strings.Contains(m.Subject+string(m.Data), "c.p.b") {
				reads.Add(1)
			}
		})
		link.Sever()
		send()
		began := time.Now()
		time.Sleep(20 * time.Second)
		if n := reads.Load(); n == 0 || n > 40 {
			t.Errorf("%d reads in 20 s, want about one a second", n)
		}
		err := a.Flush(within(t, 2*time.Minute))
		if took := time.Since(began); !errors.Is(err, fabric.ErrNoPeer) || took > 65*time.Second {
			t.Errorf("Flush = %v after %v, want ErrNoPeer soon after the lease", err, took)
		}
	})
}

// A process that is only slow to answer on a link is not reported to the coordinator as gone.
func TestLinkToSlow(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s, "coordinator")
		a := join(t, s, "a")
		_, link := joinLink(t, s, "b")
		await(t, a, "a", "b", "coordinator")
		reports := make(chan string, 10)
		raw := s.Connect()
		natstest.Subscribe(t, raw, "fab.c.production.y.suspect.*", func(m *nats.Msg) { reports <- m.Subject + " " + string(m.Data) })
		link.Cut()
		mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", Mode: fabric.Reliable})
		time.Sleep(2 * time.Second) // after 3 s, b would give up its connection
		link.Heal()
		mustFlush(t, t.Context(), a)
		if len(reports) > 0 {
			t.Errorf("%d reports, want none; the first is %q", len(reports), <-reports)
		}
	})
}

// TestLastMemberKilled: who sends on a link to the only member learns that it was killed,
// although nobody is left who would end its lease.
func TestLastMemberKilled(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, lb := joinLink(t, s, "b")
		await(t, b, "b")
		p := join(t, s, "p", passive)
		ctx := within(t, 10*time.Minute)
		out, in := openStreamPair(t, ctx, p, b)
		mustSendMsg(t, ctx, p, &fabric.Message{To: "b", Mode: fabric.Reliable, Data: []byte("1")})
		receiveMail(t, b)
		time.Sleep(time.Second) // and all is acknowledged
		lb.Sever()
		began := time.Now()
		mustSendMsg(t, ctx, p, &fabric.Message{To: "b", Mode: fabric.Reliable, Data: []byte("2")})
		_, err := out.Write(make([]byte, 64<<20))
		if took := time.Since(began); !errors.Is(err, fabric.ErrUnreachable) || !errors.Is(err, fabric.ErrUnknownOutcome) || took > 30*time.Second {
			t.Errorf("Write: %v after %v, want ErrUnreachable within 30 s", err, took)
		}
		err = p.Flush(ctx)
		if took := time.Since(began); !errors.Is(err, fabric.ErrUnreachable) || !errors.Is(err, fabric.ErrUnknownOutcome) || took > 30*time.Second {
			t.Errorf("Flush: %v after %v, want ErrUnreachable within 30 s", err, took)
		}
		_ = in.Close()
	})
}

// TestLastMemberBack checks that a link to the only member survives a server outage that is longer than the
// leases, even if the sender reconnects a few seconds before the member.
func TestLastMemberBack(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b, lb := joinLink(t, s, "b")
		await(t, b, "b")
		p := join(t, s, "p", passive)
		out, in := openStreamPair(t, within(t, 10*time.Minute), p, b)
		s.Stop()
		lb.Cut()
		time.Sleep(time.Minute)
		s.Start()
		closed := natstest.Go(func() error {
			_, err := out.Write(make([]byte, 1<<20))
			return errors.Join(err, out.Close())
		})
		time.Sleep(6 * time.Second)
		lb.Heal()
		if n, err := readToEnd(in); n != 1<<20 || err != io.EOF {
			t.Errorf("read %d bytes, %v", n, err)
		}
		_ = in.Close()
		natstest.Check(t, <-closed)
	})
}
