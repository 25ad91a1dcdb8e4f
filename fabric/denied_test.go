package fabric

import (
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/nats-io/nats.go"
)

// TestDeniedOnce: if the server does not let a node publish to another, the sender of each message learns it once.
// The server reports each publish by itself, and a link publishes more than its messages.
func TestDeniedOnce(t *testing.T) {
	const fast, requests = 2, 3
	s := startSecured(t, []string{"fab.c1.test.u.b.a", "fab.c1.test.b.a"}, "a")
	v := &view{here: map[PID]bool{"a": true, "b": true}, reads: make(map[PID]int)}
	told := make(chan Undeliverable, 100)
	a := startAs(t, s, "a", v, func(c *courierConfig) {
		c.noBatch = true // each request causes a report
		c.onUndeliverable = func(u Undeliverable) { told <- u }
	})
	ctx := deadline(t)
	if err := reliable(ctx, a, "b", nil); err != nil {
		t.Fatal(err)
	}
	for range fast {
		if err := a.Send(ctx, "b", nil); err != nil {
			t.Fatal(err)
		}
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
	if err := a.Broadcast(ctx, nil); err != nil { // the server reports it last
		t.Fatal(err)
	}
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

// TestDeniedAfterLarge: if the server forbids a large request, which goes on a link, it explains no later report.
func TestDeniedAfterLarge(t *testing.T) {
	s := startSecured(t, []string{"fab.c1.test.u.b.a"}, "a")
	v := &view{here: map[PID]bool{"a": true, "b": true}, reads: make(map[PID]int)}
	told := make(chan Undeliverable, 100)
	a := startAs(t, s, "a", v, func(c *courierConfig) { c.onUndeliverable = func(u Undeliverable) { told <- u } })
	ctx := deadline(t)
	if _, err := a.Request(ctx, "b", make([]byte, a.courier.out.MaxPayload()+1)); !errors.Is(err, ErrPermission) {
		t.Fatalf("Request = %v, want ErrPermission", err)
	}
	if err := a.Send(ctx, "b", nil); err != nil {
		t.Fatal(err)
	}
	select {
	case u := <-told:
		if !errors.Is(u.Err, ErrPermission) {
			t.Errorf("told %v, want ErrPermission", u)
		}
	case <-ctx.Done():
		t.Error("nobody is told that the message behind a large request was forbidden")
	}
}

// TestDeniedPlainSubject: the sender learns that it may not publish to a plain subject.
func TestDeniedPlainSubject(t *testing.T) {
	s := startSecured(t, []string{"orders.>"}, "a")
	told := make(chan Undeliverable, 1)
	a := startAs(t, s, "a", nil, func(c *courierConfig) { c.onUndeliverable = func(u Undeliverable) { told <- u } })
	ctx, m := deadline(t), &Message{To: External, Topic: "orders.lookup"}
	if _, err := a.RequestMsg(ctx, m); !errors.Is(err, ErrPermission) {
		t.Errorf("RequestMsg = %v, want ErrPermission", err)
	}
	if err := a.SendMsg(ctx, m); err != nil {
		t.Fatal(err)
	}
	select {
	case u := <-told:
		if !errors.Is(u.Err, ErrPermission) {
			t.Errorf("told %v, want ErrPermission", u)
		}
	case <-ctx.Done():
		t.Error("nobody is told that the message was forbidden")
	}
}

// lines is a log that passes its lines on.
type lines chan string

func (l lines) Write(line []byte) (int, error) { l <- string(line); return len(line), nil }

// TestDeniedAnswer: if the server does not let a node answer, the node's log says which permission is missing.
func TestDeniedAnswer(t *testing.T) {
	s := startSecured(t, []string{"fab.c1.test.r.a.b.>"}, "a", "b", "ext")
	log := make(lines, 100)
	a := startAs(t, s, "a", nil)
	b := startAs(t, s, "b", nil, func(c *courierConfig) { c.logger = slog.New(slog.NewTextHandler(log, nil)) })
	ctx := deadline(t)
	expect := func(subject string) {
		t.Helper()
		for {
			select {
			case line := <-log:
				if strings.Contains(line, "publish") && strings.Contains(line, subject) {
					return
				}
			case <-ctx.Done():
				t.Fatalf("nothing in the log about %s", subject)
			}
		}
	}
	go func() { _ = b.Handle(ctx, 1, echo) }()
	go func() { _, _ = a.Request(ctx, "b", nil) }() // waits in vain
	expect("fab.c1.test.r.*.b.>")
	plain := connect(t, s, nats.UserInfo("ext", "ext"))
	if err := plain.PublishRequest("fab.c1.test.u.b.ext", nats.NewInbox(), nil); err != nil {
		t.Fatal(err)
	}
	expect("_INBOX.>")
}
