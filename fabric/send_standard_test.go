package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/messaging/intake"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// An idLog collects the IDs of messages or reports.
type idLog struct {
	mu  sync.Mutex
	ids []uint64
}

func (l *idLog) add(id uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ids = append(l.ids, id)
}

func (l *idLog) list() []uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.ids)
}

// collectReports makes a node add its undeliverable messages to l.
func (l *idLog) collectReports(c *fabric.Config) {
	c.OnUndeliverable = func(u fabric.Undeliverable) { l.add(u.ID) }
}

// logHandled handles the messages of n until the test ends.
func logHandled(t *testing.T, n *fabric.Node) *idLog {
	l := new(idLog)
	go n.Handle(t.Context(), 1, func(_ context.Context, m *fabric.Message) ([]byte, error) {
		l.add(m.ID)
		return nil, nil
	})
	return l
}

func wantIDs(t *testing.T, what string, l *idLog, want ...uint64) {
	t.Helper()
	if got := l.list(); !slices.Equal(got, want) {
		t.Errorf("%s: got the IDs %v, want %v", what, got, want)
	}
}

// sendPattern makes a call of n for each letter: s sends to b, b broadcasts, l broadcasts in parts,
// and q is a request to b.
func sendPattern(t *testing.T, n *fabric.Node, pattern string) {
	t.Helper()
	for _, letter := range pattern {
		switch letter {
		case 's':
			mustSend(t, t.Context(), n, "b", nil)
		case 'b':
			mustSend(t, t.Context(), n, fabric.Everyone, nil)
		case 'l':
			mustSend(t, t.Context(), n, fabric.Everyone, make([]byte, 300<<10))
		case 'q':
			natstest.Must(n.Request(t.Context(), "b", nil))(t)
		}
	}
}

// loseWith runs f while a link loses everything, and returns when its node has reconnected.
func loseWith(t *testing.T, n *fabric.Node, link *natstest.Link, f func()) {
	t.Helper()
	events := collectEvents(t, n)
	synctest.Wait()
	link.Cut()
	f()
	synctest.Wait()

	link.Kill()
	link.Heal()
	expect(t, events, fabric.Reconnected)
	synctest.Wait() // until the server has the subscriptions again
}

func TestStandardSurvivesABreak(t *testing.T) {
	tests := []struct{ name, before, lost, after string }{
		{"sends", "s", "sss", "s"},
		{"the first messages", "", "bsb", "bs"},
		{"the last broadcast", "b", "b", ""},
		{"a send after lost broadcasts", "b", "bb", "s"},
		{"a broadcast after lost sends", "s", "ss", "b"},
		{"a request after both", "sb", "sbsb", "q"},
		{"a large broadcast between small ones", "lb", "blb", "b"},
	}
	for _, test := range tests {
		for _, broken := range []string{"sender", "receiver"} {
			natstest.RunBubble(t, test.name+" of the "+broken, func(t *testing.T, s *natstest.Server) {
				if test.name != "a request after both" {
					natstest.Medium(t)
				}
				var reports idLog
				a, linkA := joinLink(t, s, "a", reports.collectReports)
				b, linkB := joinLink(t, s, "b")
				await(t, a, "a", "b")
				handled := logHandled(t, b)

				sendPattern(t, a, test.before)
				synctest.Wait()
				if broken == "sender" {
					loseWith(t, a, linkA, func() { sendPattern(t, a, test.lost) })
				} else {
					loseWith(t, b, linkB, func() { sendPattern(t, a, test.lost) })
				}
				sendPattern(t, a, test.after)
				time.Sleep(3 * time.Second)

				wantIDs(t, "handled", handled, idRange(1, uint64(len(test.before+test.lost+test.after)))...)
				wantIDs(t, "reported", &reports)
				mustFlush(t, t.Context(), a)
			})
		}
	}
}

func TestStandardWithoutFaultsRepeatsAndDelaysNothing(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		handled := logHandled(t, b)
		sendPattern(t, a, "sq")
		time.Sleep(time.Second)
		var published, confirmations atomic.Int64
		for subject, count := range map[string]*atomic.Int64{"fab.c.*.u.b.a": &published, "fab.c.*.b.a": &published, "fab.c.*.r.a.b.>": &confirmations} {
			nc := s.Connect()
			natstest.Must(nc.Subscribe(subject, func(*nats.Msg) { count.Add(1) }))(t)
			natstest.Check(t, nc.Flush())
		}

		began := time.Now()
		for range 10 {
			sendPattern(t, a, "bsq")
		}
		if took := time.Since(began); took != 0 {
			t.Errorf("the requests have waited for %v, want no wait", took)
		}
		time.Sleep(5 * time.Second)

		wantIDs(t, "handled", handled, idRange(1, 32)...)
		if got := published.Load(); got != 30 {
			t.Errorf("the sender has published %d times, want 30", got)
		}
		if got := confirmations.Load() - 10; got != 2 {
			t.Errorf("the receiver has confirmed %d times beside its replies, want once for the sends and once for the broadcasts", got)
		}
	})
}

func TestStandardSendWaitsForItsReceiver(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Inbox.Bytes = 2 << 20 })
		data := make([]byte, 64<<10)

		// Nothing reads the inbox, so one call waits, and the later ones fail at once.
		began, accepted := time.Now(), 0
		for range 100 {
			if err := a.Send(within(t, time.Minute), "b", data); err == nil {
				accepted++
			} else if !errors.Is(err, fabric.ErrInboxFull) {
				t.Fatalf("Send = %v, want ErrInboxFull", err)
			}
		}
		if took := time.Since(began); took < 5*time.Second || took > 6*time.Second {
			t.Errorf("the calls took %v, want 5 s", took)
		}

		// A slow receiver needs far more than 5 s for its inbox, but each message is progress.
		var handled atomic.Int64
		go b.Handle(t.Context(), 1, func(context.Context, *fabric.Message) ([]byte, error) {
			time.Sleep(time.Second)
			handled.Add(1)
			return nil, nil
		})
		time.Sleep(5 * time.Second)
		for range 20 {
			mustSend(t, t.Context(), a, "b", data)
		}
		time.Sleep(2 * time.Minute)

		if got := int(handled.Load()); got != accepted+20 {
			t.Errorf("%d messages were handled, want %d", got, accepted+20)
		}
	})
}

func TestFullInboxTakesNoFurtherWindow(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Inbox.Bytes = 1 << 20 })
		data := make([]byte, 64<<10)
		for a.Send(t.Context(), "b", data) == nil {
		}
		full := b.Stats().Waiting

		for range 6 { // longer than a sender keeps a link that it does not use
			time.Sleep(time.Minute)
			if err := a.Send(t.Context(), "b", data); !errors.Is(err, fabric.ErrInboxFull) {
				t.Errorf("Send = %v, want ErrInboxFull", err)
			}
		}
		synctest.Wait()
		if got := b.Stats().Waiting; got != full {
			t.Errorf("the inbox has %d messages, want %d", got, full)
		}
	})
}

func TestWaitingSendsLeaveSpaceForOtherMessages(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, _ := joinTwo(t, s, func(c *fabric.Config) { c.Inbox.Bytes = 2 << 20 })
		data := make([]byte, 64<<10)
		for a.Send(t.Context(), "b", data) == nil {
		}

		mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", Mode: fabric.Acked, Data: data})
	})
}

func TestStandardHandlersSendToEachOther(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const count = 20_000 // more than the window of a link
		a, _, b := joinTwo(t, s)

		// Neither reads its inbox until it has sent everything.
		fromB := natstest.Go(func() error {
			for range count {
				if err := b.Send(t.Context(), "a", nil); err != nil {
					return err
				}
			}
			return nil
		})
		for range count {
			mustSend(t, t.Context(), a, "b", nil)
		}
		natstest.Check(t, <-fromB)

		atA, atB := logHandled(t, a), logHandled(t, b)
		time.Sleep(time.Second)
		if got := len(atA.list()) + len(atB.list()); got != 2*count {
			t.Errorf("%d messages were handled, want %d", got, 2*count)
		}
	})
}

func TestCrashedMemberStallsNoSender(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		var reports idLog
		a := join(t, s, "a", reports.collectReports)
		b, link := joinLink(t, s, "b")
		await(t, a, "a", "b")
		crashAndAwaitDisconnect(b, link)

		began, accepted := time.Now(), 0
		for range 20 {
			mustSend(t, t.Context(), a, fabric.Everyone, nil)
			if err := a.Send(t.Context(), "b", make([]byte, 64<<10)); err == nil {
				accepted++
			} else if !errors.Is(err, fabric.ErrUnreachable) {
				t.Fatalf("Send = %v, want ErrUnreachable", err)
			}
		}
		if took := time.Since(began); took != 0 {
			t.Errorf("the calls took %v, want no wait", took)
		}

		time.Sleep(time.Minute)
		if got := len(reports.list()); got != accepted {
			t.Errorf("got %d reports, want one for each of the %d accepted sends, and none for a broadcast", got, accepted)
		}
	})
}

func TestSuccessorGetsNothingTwice(t *testing.T) {
	for name, answersNothing := range map[string]bool{"after a delayed acknowledgement": false, "without any acknowledgement": true} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			var reports idLog
			a, linkA := joinLink(t, s, "a", reports.collectReports, func(c *fabric.Config) { c.Lease = 20 * time.Second })
			b, linkB := joinLink(t, s, "b")
			await(t, a, "a", "b")
			first := logHandled(t, b)

			if answersNothing {
				linkA.CutReplies()
			}
			sendPattern(t, a, "sbs")
			synctest.Wait()
			wantIDs(t, "handled by the first process", first, 1, 2, 3)
			crashAndAwaitDisconnect(b, linkB)
			if answersNothing {
				linkA.Kill()
				linkA.Heal()
			}

			second := logHandled(t, join(t, s, "b"))
			time.Sleep(time.Second)
			sendPattern(t, a, "sb")
			time.Sleep(20 * time.Second)

			wantIDs(t, "handled by the successor", second, 4, 5)
			wantIDs(t, "reported", &reports, 1, 3)
		})
	}
}

func TestRequestBehindASendToAPredecessorIsFreed(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a", new(idLog).collectReports)
		b, linkB := joinLink(t, s, "b")
		await(t, a, "a", "b")
		sendPattern(t, a, "bs")
		synctest.Wait()
		crashAndAwaitDisconnect(b, linkB)

		// The request names the send, which the successor never gets.
		joined := natstest.Go(func() *fabric.Node { return join(t, s, "b") })
		time.Sleep(100 * time.Millisecond)
		_, _ = a.Request(within(t, 100*time.Millisecond), "b", nil)
		logHandled(t, <-joined)
		time.Sleep(40 * time.Second)

		positions := natstest.Must(s.Connect().SubscribeSync("fab.c.*.r.a.b.>"))(t)
		if m, err := positions.NextMsg(5 * time.Second); err == nil {
			t.Errorf("the successor still publishes to %s, want silence", m.Subject)
		}
	})
}

func TestRequestBehindASendToAPredecessorIsAnswered(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a", new(idLog).collectReports)
		b, link := joinLink(t, s, "b")
		await(t, a, "a", "b")
		link.Cut()
		sendPattern(t, a, "s")
		await(t, a, "a")
		crashAndAwaitDisconnect(b, link)

		handled := logHandled(t, join(t, s, "b"))
		sendPattern(t, a, "q")
		wantIDs(t, "handled by the successor", handled, 2)
	})
}

func TestUnreadInboxCostsBroadcastersNothing(t *testing.T) {
	for _, size := range []int{64 << 10, 300 << 10} {
		natstest.RunBubble(t, fmt.Sprint(size, " bytes"), func(t *testing.T, s *natstest.Server) {
			const count = 20
			var reports idLog
			a := join(t, s, "a", reports.collectReports)
			small := func(c *fabric.Config) { c.Inbox.Bytes = 1 << 20 }
			never, late := join(t, s, "never", small), join(t, s, "late", small)
			await(t, a, "a", "late", "never")

			for range count {
				mustSend(t, t.Context(), a, fabric.Everyone, make([]byte, size))
			}
			mustFlush(t, t.Context(), a)
			leave(t, never)
			time.Sleep(10 * time.Second)
			wantIDs(t, "reported while nothing reads", &reports)

			// A program that starts to read wants the messages after all.
			handled := logHandled(t, late)
			time.Sleep(10 * time.Second)
			if got, missed := len(reports.list()), count-len(handled.list()); got != missed || missed == 0 {
				t.Errorf("got %d reports, want one for each of the %d missed broadcasts", got, missed)
			}
		})
	}
}

func TestUnreadInboxReturnsNoNamedBroadcast(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		for _, mode := range []fabric.Mode{fabric.Reliable, fabric.Acked} {
			mustSendMsg(t, t.Context(), a, &fabric.Message{To: fabric.Everyone, Mode: mode})
		}
		mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", ID: 99})
		mustFlush(t, t.Context(), a)

		lost, _ := errors.AsType[*fabric.DrainError](b.Leave(t.Context()))
		if lost == nil || lost.Unhandled != 1 {
			t.Errorf("Leave = %v, want only the direct message as unhandled", lost)
		}
		err := a.Flush(t.Context())
		if u, _ := errors.AsType[fabric.Undeliverable](err); u.ID != 99 || a.Stats().Undeliverable != 1 {
			t.Errorf("Flush = %v, want only the direct message", err)
		}
	})
}

func TestFlushAndLeaveWaitFiveSecondsForSilentMembers(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		longLease := func(c *fabric.Config) { c.Lease = 30 * time.Second }
		var reports idLog
		a := join(t, s, "a", longLease, reports.collectReports)
		_, linkB := joinLink(t, s, "b", longLease)
		_, linkC := joinLink(t, s, "c", longLease)
		await(t, a, "a", "b", "c")
		linkB.Cut()
		linkC.Cut()
		for _, to := range []fabric.PID{"b", "c", fabric.Everyone} {
			mustSend(t, t.Context(), a, to, nil)
		}

		for _, call := range []func(context.Context) error{a.Flush, a.Leave} {
			began := time.Now()
			if err := call(within(t, time.Hour)); err == nil {
				t.Error("got no error, want one for the unconfirmed messages")
			}
			if took := time.Since(began); took < 5*time.Second || took > 5100*time.Millisecond {
				t.Errorf("took %v, want 5 s", took)
			}
		}
		if got := slices.Sorted(slices.Values(reports.list())); !slices.Equal(got, []uint64{1, 2, 3, 3}) {
			t.Errorf("got reports of %v, want one for each message and member", got)
		}
	})
}

func TestBroadcastLostWithItsSendersConnectionIsReported(t *testing.T) {
	for _, call := range []string{"Flush", "Leave"} {
		natstest.RunBubble(t, call, func(t *testing.T, s *natstest.Server) {
			a, linkA := joinLink(t, s, "a")
			_, linkB := joinLink(t, s, "b")
			await(t, a, "a", "b")
			linkB.Sever()
			loseWith(t, a, linkA, func() { sendPattern(t, a, "b") })

			end := map[string]func(context.Context) error{"Flush": a.Flush, "Leave": a.Leave}[call]
			if err := end(t.Context()); err == nil {
				t.Error("got no error, want one for the broadcast that b has not confirmed")
			}
		})
	}
}

func TestReceivedMessageKeepsItsMode(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		tests := []struct {
			sent     fabric.Message
			wantMode fabric.Mode
			wantTo   fabric.PID
		}{
			{fabric.Message{To: "b"}, fabric.Standard, "b"},
			{fabric.Message{To: "b", Mode: fabric.Reliable}, fabric.Reliable, "b"},
			{fabric.Message{To: "b", Mode: fabric.Standard, Header: nats.Header{"K": {"v"}}}, fabric.Standard, "b"},
			{fabric.Message{To: "b", TTL: time.Second}, fabric.Fast, "b"},
			{fabric.Message{To: "b", Data: make([]byte, 300<<10)}, fabric.Standard, "b"},
			{fabric.Message{To: fabric.Everyone, Header: nats.Header{"K": {"v"}}}, fabric.Standard, fabric.Everyone},
			{fabric.Message{To: fabric.Everyone, Data: make([]byte, 300<<10)}, fabric.Standard, fabric.Everyone},
			{fabric.Message{To: fabric.Everyone, Mode: fabric.Reliable}, fabric.Reliable, "b"},
		}
		for i, test := range tests {
			mustSendMsg(t, t.Context(), a, &test.sent)
			m := receiveMail(t, b)
			if m.Mode != test.wantMode || m.To != test.wantTo || len(m.Header) != len(test.sent.Header) {
				t.Errorf("message %d has Mode %v, To %q and Header %v, want %v, %q and %v", i, m.Mode, m.To, m.Header, test.wantMode, test.wantTo, test.sent.Header)
			}

			if m.Mode == fabric.Standard { // a relay may pass it on to a topic
				m.To, m.Topic = "", "audit"
				mustSendMsg(t, t.Context(), b, m)
			}
		}
	})
}

func TestNewMemberGetsABroadcastBeforeALaterSend(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		join(t, s, "coordinator")
		a, linkA := joinLink(t, s, "a")
		await(t, a, "a", "coordinator")

		// The sender learns neither of the join nor that its first broadcast has arrived.
		linkA.CutReplies()
		sendPattern(t, a, "b")
		handled := logHandled(t, join(t, s, "b"))
		sendPattern(t, a, "bsb")
		synctest.Wait()

		wantIDs(t, "handled", handled, 2, 3, 4)
		linkA.Heal()
	})
}

func TestBroadcastFollowsSendsToVeryManyMembers(t *testing.T) {
	natstest.Long(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, "a")
		nodes, _, pids := joinMany(t, s, "m", wire.MaxListedSends+1)
		natstest.Must(a.AwaitMembers(t.Context(), len(nodes)+1))(t)
		var logs []*idLog
		for _, n := range nodes {
			logs = append(logs, logHandled(t, n))
		}

		for _, pid := range pids {
			mustSendMsg(t, t.Context(), a, &fabric.Message{To: pid, ID: 1})
		}
		mustSendMsg(t, t.Context(), a, &fabric.Message{To: fabric.Everyone, ID: 2})
		synctest.Wait()

		for i, l := range logs {
			wantIDs(t, string(pids[i]), l, 1, 2)
		}
	})
}

func TestRejectionPrecedesConfirmation(t *testing.T) {
	tests := []struct {
		name  string
		inbox fabric.Inbox
		mode  fabric.Mode
		want  error
	}{
		{"a full inbox", fabric.Inbox{Messages: 1, OnFull: fabric.Reject}, fabric.Standard, fabric.ErrInboxFull},
		{"a full inbox in mode Reliable", fabric.Inbox{Messages: 1, OnFull: fabric.Reject}, fabric.Reliable, fabric.ErrInboxFull},
		{"a message above the inbox's size", fabric.Inbox{Bytes: 1000}, fabric.Standard, fabric.ErrTooLarge},
	}
	for _, test := range tests {
		natstest.RunBubble(t, test.name, func(t *testing.T, s *natstest.Server) {
			natstest.Medium(t)
			a := join(t, s, "a", new(idLog).collectReports)
			join(t, s, "b", func(c *fabric.Config) { c.Inbox = test.inbox })
			await(t, a, "a", "b")
			mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", Mode: fabric.Fast}) // the one that fits

			// Different goroutines publish rejections and confirmations, so one round proves little.
			for i := range 1000 {
				mustSendMsg(t, t.Context(), a, &fabric.Message{To: "b", Mode: test.mode, Data: make([]byte, 2000)})
				if err := a.Flush(t.Context()); !errors.Is(err, test.want) {
					t.Fatalf("round %d: Flush = %v, want %v", i, err, test.want)
				}
			}
		})
	}
}

func TestDroppingInboxWithoutHandlerDelaysNoSender(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Inbox = fabric.Inbox{Messages: 1, OnFull: fabric.DropOldest} })
		ignore := func(context.Context, *fabric.Message) ([]byte, error) { return nil, nil }
		_ = b.Handle(within(t, time.Second), 1, ignore) // it ends with its context

		const count = 100
		for range count {
			mustSend(t, t.Context(), a, "b", make([]byte, 64<<10))
		}
		mustFlush(t, t.Context(), a)

		synctest.Wait()
		handled := logHandled(t, b)
		synctest.Wait()
		wantIDs(t, "handled", handled, count)
	})
}

func TestOversizedMessageDoesNotWaitForAStoppedHandler(t *testing.T) {
	tests := []struct {
		name   string
		onFull fabric.Policy
		to     fabric.PID
	}{
		{"a send", fabric.Block, "b"},
		{"a send to an inbox that drops messages", fabric.DropOldest, "b"},
		{"a broadcast", fabric.Block, fabric.Everyone},
	}
	for _, test := range tests {
		natstest.RunBubble(t, test.name, func(t *testing.T, s *natstest.Server) {
			natstest.Medium(t)
			a := join(t, s, "a", new(idLog).collectReports)
			b := join(t, s, "b", func(c *fabric.Config) { c.Inbox = fabric.Inbox{Bytes: 1000, OnFull: test.onFull} })
			await(t, a, "a", "b")
			ignore := func(context.Context, *fabric.Message) ([]byte, error) { return nil, nil }
			_ = b.Handle(within(t, time.Second), 1, ignore) // it ends with its context

			began := time.Now()
			mustSend(t, t.Context(), a, test.to, make([]byte, 300<<10))
			err := a.Flush(within(t, time.Minute))

			if took := time.Since(began); !errors.Is(err, fabric.ErrTooLarge) || took > time.Second {
				t.Errorf("Flush = %v after %v, want %v within a second", err, took, fabric.ErrTooLarge)
			}
		})
	}
}

func TestOversizedMessageConfirmsNoneThatWaitsForAHandler(t *testing.T) {
	for name, sizes := range map[string][]int{"before it": {1, 2000}, "behind it": {2000, 1}} {
		natstest.RunBubble(t, name, func(t *testing.T, s *natstest.Server) {
			natstest.Medium(t)
			var reports idLog
			a := join(t, s, "a", reports.collectReports)
			b := join(t, s, "b", func(c *fabric.Config) { c.Inbox.Bytes = 1000 })
			await(t, a, "a", "b")
			ignore := func(context.Context, *fabric.Message) ([]byte, error) { return nil, nil }
			_ = b.Handle(within(t, time.Second), 1, ignore) // it ends with its context

			for _, size := range sizes {
				mustSend(t, t.Context(), a, "b", make([]byte, size))
				synctest.Wait()
			}

			if err := a.Flush(within(t, 2*time.Second)); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Flush = %v, want a timeout, because nothing has taken the small message", err)
			}
		})
	}
}

func TestCommandsUnderItsPIDCostASenderNoMessage(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s)
		handled := logHandled(t, b)
		sendPattern(t, a, "s")
		mustFlush(t, t.Context(), a)

		for range intake.MaxLinks {
			time.Sleep(time.Millisecond) // so that the member's link is the least recently used
			command := join(t, s, "a", func(c *fabric.Config) { c.Passive = true })
			sendPattern(t, command, "s")
			natstest.Check(t, command.Leave(t.Context()))
		}
		sendPattern(t, a, "sq")
		mustFlush(t, t.Context(), a)

		if got, want := len(handled.list()), intake.MaxLinks+3; got != want {
			t.Errorf("%d messages were handled, want %d", got, want)
		}
	})
}
