package fabric_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// writer has a dot, which subjects and ids must escape.
const writer = "a.1"

// maxUnbatched is how many messages may be in flight to one mailbox before further ones are batched.
const maxUnbatched = 16

// storeMailFrame stores one frame with a message for each text, in their order. Some records come before it: their messages
// are "0".
func storeMailFrame(t *testing.T, s *natstest.Server, n *fabric.Node, to fabric.PID, texts ...string) {
	t.Helper()
	mustSendMail(t, n, "nobody", "makes the stream")
	muteMailAcks(t, s, true)
	var wg sync.WaitGroup
	for _, text := range append(slices.Repeat([]string{"0"}, maxUnbatched), texts...) {
		wg.Go(func() {
			m := &fabric.Message{To: to, Mode: fabric.Durable, Type: "T" + text, Data: []byte(text), Header: nats.Header{"K": {text}}}
			if err := n.SendMsg(t.Context(), m); err != nil {
				t.Errorf("post %q: %v", text, err)
			}
		})
		synctest.Wait()
	}
	before := waitingMail(t, n, to)
	muteMailAcks(t, s, false)
	wg.Wait()
	if got := waitingMail(t, n, to) - before; got > 1 {
		t.Errorf("%d messages take %d records, want 1", len(texts), got)
	}
}

func numbers(n int) (texts []string) {
	for i := range n {
		texts = append(texts, fmt.Sprint(i+1))
	}
	return texts
}

// allExcept returns texts without one.
func allExcept(texts []string, one string) []string {
	return slices.DeleteFunc(slices.Clone(texts), func(s string) bool { return s == one })
}

func skipFirst(t *testing.T, n *fabric.Node) {
	t.Helper()
	expectMail(t, n, slices.Repeat([]string{"0"}, maxUnbatched)...)
}

// Messages of a frame come in order, and each has all that it was sent with.
func TestMailFrame(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, writer), join(t, s, "b", mailbox)
		texts := numbers(20)
		storeMailFrame(t, s, a, "b", texts...)
		skipFirst(t, b)
		awaitWaiting(t, a, "b", 1)
		ids := map[uint64]bool{}
		for _, want := range texts {
			m := receiveMail(t, b)
			if string(m.Data) != want || m.From != writer || m.Type != "T"+want || m.Attempt() != 1 || ids[m.ID] || m.Header.Get("K") != want || len(m.Header) != 1 {
				t.Errorf("received %+v, attempt %d, want %q", m, m.Attempt(), want)
			}
			ids[m.ID] = true
			if n := waitingMail(t, a, "b"); n != 1 {
				t.Errorf("%d records wait before %q is done", n, want)
			}
			done(t, m, nil)
		}
		awaitWaiting(t, a, "b", 0)
		expectNoMessage(t, b, 3*ttl)
		if st := a.Stats(); st.Sent != uint64(1+maxUnbatched+len(texts)) {
			t.Errorf("%+v", st)
		}
	})
}

// A message that fails is redelivered alone, without the other messages of its frame.
func TestMailFrameFails(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, writer), join(t, s, "b", mailbox)
		texts := numbers(10)
		storeMailFrame(t, s, a, "b", texts...)
		skipFirst(t, b)
		for _, want := range texts {
			m := receiveMail(t, b)
			if string(m.Data) != want {
				t.Errorf("received %q, want %q", m.Data, want)
			}
			clear(m.Data) // a program may do so
			if want == "3" {
				done(t, m, errors.New("no"))
			} else {
				done(t, m, nil)
			}
		}
		for attempt := 2; attempt <= 3; attempt++ {
			began := time.Now()
			m := receiveMail(t, b)
			if took, want := time.Since(began), fabric.DefaultMailBackoff<<(attempt-2); took < want || took > want+100*time.Millisecond {
				t.Errorf("attempt %d comes after %v, want %v", attempt, took, want)
			}
			if string(m.Data) != "3" || m.Attempt() != attempt || m.Type != "T3" || m.Header.Get("K") != "3" {
				t.Errorf("received %+v, attempt %d, want 3, %d", m, m.Attempt(), attempt)
			}
			if n := waitingMail(t, a, "b"); n != 1 {
				t.Errorf("%d records wait before all is done", n)
			}
			if attempt == 2 {
				done(t, m, errors.New("no"))
			} else {
				done(t, m, nil)
			}
		}
		awaitWaiting(t, a, "b", 0)
		expectNoMessage(t, b, 3*ttl)
	})
}

// The memory of a frame is used again, but not before all its messages are done.
func TestMailFramesUseMemoryAgain(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, b := join(t, s, writer), join(t, s, "b", mailbox, func(c *fabric.Config) { c.Mailbox.Backoff = 20 * time.Second })
		var failed []string
		for round := range 4 {
			texts := []string{fmt.Sprint("done", round), fmt.Sprint("fails", round), fmt.Sprint("also", round)}
			storeMailFrame(t, s, a, "b", texts...)
			skipFirst(t, b)
			for i, want := range texts {
				m := receiveMail(t, b)
				if string(m.Data) != want {
					t.Errorf("received %q, want %q", m.Data, want)
				}
				if i == 1 && round != 1 {
					failed = append(failed, want)
					done(t, m, errors.New("no"))
				} else {
					done(t, m, nil)
				}
			}
		}
		expectMail(t, b, failed...)
		awaitWaiting(t, a, "b", 0)
	})
}

// Each message of a frame becomes a dead letter by itself, with all that it was sent with.
func TestDeadLettersOfFrame(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, writer)
		b := join(t, s, "b", mailbox, func(c *fabric.Config) { c.Mailbox.Attempts = 2 })
		texts := numbers(10)
		storeMailFrame(t, s, a, "b", texts...)
		skipFirst(t, b)
		ids := map[string]uint64{}
		for range len(texts) + 2 {
			m := receiveMail(t, b)
			text := string(m.Data)
			ids[text] = m.ID
			if text == "4" || text == "7" {
				done(t, m, errors.New("no "+text))
			} else {
				done(t, m, nil)
			}
		}
		awaitWaiting(t, a, "b", 0)
		dead := awaitDeadLetters(t, a, 2)
		for i, want := range []string{"4", "7"} {
			d := dead[i]
			if m := d.Message; string(m.Data) != want || m.From != writer || m.To != "b" || m.ID != ids[want] || m.Type != "T"+want ||
				m.Header.Get("K") != want || len(m.Header) != 1 || d.Reason != "no "+want || d.Attempts != 2 || d.Subject != "fab.c.production.d.b.a=1" {
				t.Errorf("dead letter %+v of %+v, want %s", d, d.Message, want)
			}
		}
		expectNoMessage(t, b, 3*ttl)
		if st := b.Stats(); st.Parked != 2 || st.Invalid != 0 {
			t.Errorf("%+v", st)
		}
	})
}

// A receiver that is killed in the middle of a frame loses nothing, and what was not touched comes in order.
func TestMailFrameAfterCrash(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, writer)
		b, link := joinLink(t, s, "b", mailbox)
		texts := numbers(10)
		storeMailFrame(t, s, a, "b", texts...)
		skipFirst(t, b)
		expectMail(t, b, "1", "2", "3")
		receiveMail(t, b)
		synctest.Wait()
		crash(b, link)
		mustSendMail(t, a, "b", "new")
		b = join(t, s, "b", mailbox)
		var got []string
		for range len(texts) + 1 {
			m := receiveMail(t, b)
			if want := 1 + btoi(string(m.Data) != "new"); m.Attempt() != want {
				t.Errorf("%q is attempt %d, want %d", m.Data, m.Attempt(), want)
			}
			got = append(got, string(m.Data))
			done(t, m, nil)
		}
		if want := append(texts, "new"); !slices.Equal(got, want) {
			t.Errorf("received %v, want %v", got, want)
		}
		awaitWaiting(t, a, "b", 0)
		expectNoMessage(t, b, 3*ttl)
	})
}

// A message that ends each process that gets it becomes a dead letter. The others of its frame are handled, and lose
// no more attempts than the first crash costs them.
func TestMailFrameCrashesReceivers(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		const attempts, bad = 3, "4"
		a := join(t, s, writer)
		texts := numbers(10)
		storeMailFrame(t, s, a, "b", texts...)
		handled := map[string]int{}
		for life := 1; ; life++ {
			b, link := joinLink(t, s, "b", mailbox, func(c *fabric.Config) { c.Mailbox.Attempts = attempts })
			crashed := false
			for waitingMail(t, a, "b") > 0 {
				m, err := b.Receive(within(t, 2*ttl))
				if err != nil {
					continue
				}
				if string(m.Data) == bad {
					if m.Attempt() != life {
						t.Errorf("life %d: attempt %d", life, m.Attempt())
					}
					synctest.Wait()
					crash(b, link)
					crashed = true
					break
				}
				handled[string(m.Data)]++
				done(t, m, nil)
			}
			if !crashed {
				if life != attempts+1 {
					t.Errorf("it is given up in life %d, want %d", life, attempts+1)
				}
				break
			}
			if life > 2*attempts {
				t.Fatal("the message is still redelivered after its last attempt")
			}
		}
		dead := awaitDeadLetters(t, a, 1)
		if d := dead[0]; len(dead) != 1 || string(d.Message.Data) != bad || d.Attempts != attempts || !strings.Contains(d.Reason, "process ended") {
			t.Errorf("%d dead letters, the first %+v of %+v", len(dead), d, d.Message)
		}
		for _, text := range allExcept(texts, bad) {
			if n := handled[text]; n < 1 || n > 2 {
				t.Errorf("%q was handled %d times", text, n)
			}
		}
	})
}

// A process that leaves in the middle of a frame gives back what is not done, and only that. It uses up no attempt.
func TestMailFrameAfterLeave(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		tune := func(c *fabric.Config) { c.Mailbox.On, c.Mailbox.Attempts, c.Mailbox.InFlight = true, 2, 5 }
		a, b := join(t, s, writer), join(t, s, "b", tune)
		texts := numbers(10)
		storeMailFrame(t, s, a, "b", texts...)
		skipFirst(t, b)
		m := receiveMail(t, b)
		done(t, receiveMail(t, b), nil)
		done(t, receiveMail(t, b), errors.New("no"))
		leave(t, b)
		if err := m.Done(t.Context(), nil); !errors.Is(err, fabric.ErrClosed) {
			t.Errorf("Done after Leave: %v", err)
		}
		for range 3 { // more often than there are attempts
			b = join(t, s, "b", tune)
			receiveMail(t, b)
			leave(t, b)
		}
		b = join(t, s, "b", tune)
		expectMail(t, b, allExcept(texts, "2")...)
		awaitWaiting(t, a, "b", 0)
		expectNoMessage(t, b, 3*ttl)
		if st := b.Stats(); st.Parked != 0 {
			t.Errorf("%+v", st)
		}
	})
}

// InFlight counts the messages of a frame, and with 1 they keep their order when they fail.
func TestMailFrameInFlight(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a := join(t, s, writer)
		for _, limit := range []int{1, 3} {
			b := join(t, s, "b", mailbox, func(c *fabric.Config) { c.Mailbox.InFlight = limit })
			texts := numbers(10)
			storeMailFrame(t, s, a, "b", texts...)
			mustSendMail(t, a, "b", "last")
			skipFirst(t, b)
			for failed := range 2 {
				var all []*fabric.Message
				for i := range limit {
					m := receiveMail(t, b)
					if string(m.Data) != texts[i] || m.Attempt() != failed+1 {
						t.Errorf("received %q, attempt %d, want %q, %d", m.Data, m.Attempt(), texts[i], failed+1)
					}
					all = append(all, m)
				}
				expectNoMessage(t, b, ttl)
				for _, m := range all {
					done(t, m, errors.New("again"))
				}
				expectNoMessage(t, b, fabric.DefaultMailBackoff/2) // they count while they wait
			}
			time.Sleep(10 * ttl)
			expectMail(t, b, append(texts, "last")...)
			awaitWaiting(t, a, "b", 0)
			leave(t, b)
		}
	})
}

// Each caller learns what became of its own message when the mailbox is full.
func TestMailFrameFull(t *testing.T) {
	for _, quota := range []int{3, 300} {
		natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
			a := join(t, s, writer, func(c *fabric.Config) { c.Mailbox.Quota = quota })
			stored, refused := 0, 0
			var mu sync.Mutex
			var wg sync.WaitGroup
			for range 2 * quota {
				wg.Go(func() {
					err := sendMail(t.Context(), a, "b", "x")
					mu.Lock()
					defer mu.Unlock()
					if err == nil {
						stored++
					} else if refused++; !errors.Is(err, fabric.ErrMailboxFull) || errors.Is(err, fabric.ErrUnknownOutcome) {
						t.Error(err)
					}
				})
			}
			wg.Wait()
			// The quota counts records, and chance decides how many messages share one. Single messages fill the rest.
			for n := 0; refused == 0 && n <= quota; n++ {
				if err := sendMail(t.Context(), a, "b", "x"); err == nil {
					stored++
				} else if errors.Is(err, fabric.ErrMailboxFull) {
					refused++
				}
			}
			if stored < quota || refused == 0 {
				t.Errorf("quota %d: %d are stored, %d refused", quota, stored, refused)
			}
			b := join(t, s, "b", mailbox)
			for range stored {
				done(t, receiveMail(t, b), nil)
			}
			expectNoMessage(t, b, ttl)
		})
	}
}

func TestConcurrentDurableBroadcastsAreBatched(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		receivers := []*fabric.Node{join(t, s, "b", mailbox), join(t, s, "c", mailbox)}
		a, link := joinLink(t, s, writer)
		link.Delay(10 * time.Millisecond) // so that all calls overlap

		texts := numbers(4 * maxUnbatched)
		slices.Sort(texts)
		broadcastAll := func() {
			var wg sync.WaitGroup
			for _, text := range texts {
				wg.Go(func() {
					if err := a.SendMsg(t.Context(), &fabric.Message{To: fabric.Everyone, Mode: fabric.Durable, Data: []byte(text)}); err != nil {
						t.Errorf("broadcast %q: %v", text, err)
					}
				})
			}
			wg.Wait()
		}
		receiveAll := func(n *fabric.Node) {
			var got []string
			for range texts {
				m := receiveMail(t, n)
				got = append(got, string(m.Data))
				done(t, m, nil)
			}
			slices.Sort(got)
			if !slices.Equal(got, texts) {
				t.Errorf("%s received %v, want %v", n.PID(), got, texts)
			}
			awaitWaiting(t, a, n.PID(), 0)
		}

		// Until a has read the quota of a mailbox, it may store the messages one by one.
		broadcastAll()
		for _, n := range receivers {
			receiveAll(n)
		}

		broadcastAll()
		for _, n := range receivers {
			if records := int(waitingMail(t, a, n.PID())); records > len(texts)/2 {
				t.Errorf("%d broadcasts take %d records for %s, want at most half as many", len(texts), records, n.PID())
			}
			receiveAll(n)
		}
	})
}
