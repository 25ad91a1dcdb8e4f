package fabric

import (
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// TestDeniedOnce: if the server does not let a node publish to another, the sender of each message learns it once.
// The server reports each publish by itself, and a link publishes more than its messages.
func TestDeniedOnce(t *testing.T) {
	const fast, requests = 2, 3
	s := startSecured(t, []string{"fab.c1.test.u.b.a", "fab.c1.test.b.a"}, "a")
	v := viewWith("a", "b")
	told := make(chan Undeliverable, 100)
	a := startAs(t, s, "a", v, func(c *transportConfig) {
		c.noBatch = true // each request causes a report
		c.onUndeliverable = func(u Undeliverable) { told <- u }
	})
	ctx := deadline(t)
	mustReliable(t, ctx, a, "b", nil)
	for range fast {
		mustFast(t, ctx, a, "b", nil)
	}
	var wg sync.WaitGroup
	for range requests {
		wg.Go(func() {
			if _, err := a.Request(ctx, "b", nil); !errors.Is(err, ErrPermission) {
				t.Errorf("Request = %v, want ErrPermission", err)
			}
		})
	}
	wg.Wait()
	mustFast(t, ctx, a, Everyone, nil) // the server reports it last
	got := map[uint64]int{}
	for last := false; !last || got[1] == 0; { // the link may tell its own after that
		u := <-told
		if !errors.Is(u.Err, ErrPermission) {
			t.Errorf("told %v, want ErrPermission", u)
		}
		if last = last || u.To == Everyone; u.To == "b" {
			got[u.ID]++
		}
	}
	if got[1] != 1 || got[0] != fast || len(got) != 2 {
		t.Errorf("told of these IDs, so often: %v, want once of 1, and %d times of one that is not known", got, fast)
	}
}

// TestDeniedAfterARequest: the sender learns that it may not publish to a plain subject, or on a link. A request that
// was forbidden explains no later report.
func TestDeniedAfterARequest(t *testing.T) {
	s := startSecured(t, []string{"orders.>", "fab.c1.test.u.b.a"}, "a")
	for _, m := range []Message{{To: External, Topic: "orders.lookup"}, {To: "b", Data: make([]byte, 2<<20)}} {
		told := make(chan Undeliverable, 100)
		a, ctx := startAs(t, s, "a", viewWith("a", "b"), reportUndeliverableTo(told)), deadline(t)
		if _, err := a.RequestMsg(ctx, &m); !errors.Is(err, ErrPermission) {
			t.Errorf("RequestMsg to %s = %v, want ErrPermission", m.To, err)
		}
		m.Data = nil
		mustSendMsg(t, ctx, a, &m)
		wantUndeliverable(t, told, ErrPermission)
		a.transport.close()
	}
}

// A lineChannel is a log destination that sends each line to the channel.
type lineChannel chan string

func (l lineChannel) Write(line []byte) (int, error) { l <- string(line); return len(line), nil }

// TestDeniedAnswer: if the server does not let a node answer, the node's log says which permission is missing.
func TestDeniedAnswer(t *testing.T) {
	natstest.Slow(t)
	s := startSecured(t, []string{"fab.c1.test.r.a.b.>"}, "a", "b", "ext")
	log := make(lineChannel, 100)
	a := startAs(t, s, "a", nil)
	b := startAs(t, s, "b", nil, func(c *transportConfig) { c.logger = slog.New(slog.NewTextHandler(log, nil)) })
	ctx := deadline(t)
	expect := func(subject string) {
		t.Helper()
		for line := ""; !strings.Contains(line, "publish") || !strings.Contains(line, subject); {
			line = natstest.Await(t, "a line of the log about "+subject, log)
		}
	}
	go func() { _ = b.Handle(ctx, 1, echo) }()
	go func() { _, _ = a.Request(ctx, "b", nil) }() // waits in vain
	expect("fab.c1.test.r.*.b.>")
	plain := connect(t, s, nats.UserInfo("ext", "ext"))
	natstest.PublishMsg(t, plain, &nats.Msg{Subject: "fab.c1.test.u.b.ext", Reply: nats.NewInbox()})
	expect("_INBOX.>")
}
