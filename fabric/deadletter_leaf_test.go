package fabric_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// failsAllMail makes every durable message to n fail.
func failsAllMail(n *fabric.Node) {
	go n.Handle(n.Context(), 1, func(context.Context, *fabric.Message) ([]byte, error) { return nil, errors.New("no") })
}

func oneAttempt(c *fabric.Config) { c.Mailbox.On, c.Mailbox.Attempts = true, 1 }

// A leaf node drops its connection to the hub if a reply exceeds max_payload. So reading mail must cause no such reply,
// neither for a large dead letter nor for a long list of subjects.
func TestReadMailBehindALeafNode(t *testing.T) {
	natstest.Slow(t)
	const maxPayload = 64 << 10
	port := natstest.Must(natstest.FreePort())(t)
	hub := natstest.Start(t, func(o *server.Options) {
		o.JetStreamDomain, o.ServerName, o.MaxPayload = "hub", "hub", maxPayload
		o.LeafNode = server.LeafNodeOpts{Host: "127.0.0.1", Port: port}
	})
	leaf := natstest.Start(t, func(o *server.Options) {
		o.JetStreamDomain, o.ServerName, o.MaxPayload = "leaf", "leaf", maxPayload
		o.LeafNode.Remotes = []*server.RemoteLeafOpts{{URLs: []*url.URL{{Scheme: "nats-leaf", Host: fmt.Sprint("127.0.0.1:", port)}}}}
	})
	cfg := fabric.Config{PID: "b", URL: hub.URL(), Lease: 30 * time.Second}
	oneAttempt(&cfg)
	b := joinAt(t, cfg)
	failsAllMail(b)
	large := bytes.Repeat([]byte("x"), maxPayload*7/8)
	mustSendMail(t, b, "b", "first", string(large), "last")
	awaitDeadLetters(t, b, 3)

	const receivers, senders = 10, 100
	nc := hub.Connect()
	for to := range receivers {
		pid := fabric.PID(fmt.Sprint("receiver-", to))
		cfg.PID = pid
		natstest.Check(t, joinAt(t, cfg).Leave(within(t, time.Minute)))
		for from := range senders {
			natstest.Publish(t, nc, fmt.Sprintf("fab.c.production.d.%s.%s%d", pid, strings.Repeat("s", 50), from), nil)
		}
	}
	awaitWaiting(t, b, cfg.PID, senders)

	probe := leaf.Connect()
	natstest.Eventually(t, "the leaf to find its hub", func() bool {
		_, err := probe.Request("$JS.hub.API.INFO", nil, time.Second)
		return err == nil
	})
	reader := joinAt(t, fabric.Config{PID: "reader", URL: leaf.URL(), Domain: "hub", Passive: true})
	var sizes []int
	for d, err := range reader.DeadLetters(within(t, 10*time.Second)) {
		if err != nil {
			t.Errorf("DeadLetters: %v", err)
			break
		}
		sizes = append(sizes, len(d.Message.Data))
	}
	if got, want := fmt.Sprint(sizes), fmt.Sprint([]int{5, len(large), 4}); got != want {
		t.Errorf("dead letters of %s bytes, want %s", got, want)
	}
	counts, err := reader.Mail(within(t, 10*time.Second))
	if err != nil || len(counts) != receivers+1 || counts[receivers].Waiting != senders {
		t.Errorf("Mail: %+v, %v, want %d messages for each of %d receivers", counts, err, senders, receivers)
	}
	if strings.Contains(strings.ToLower(leaf.Logs()), "maximum payload") {
		t.Error("the leaf got a message above max_payload")
	}
}

// NATS allows header names that nats.go refuses to write. Such a message still becomes a dead letter, with all headers.
func TestDeadLetterWithUnwritableHeaderName(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := join(t, s, "b", oneAttempt)
		failsAllMail(b)
		conn := natstest.Must(s.Provider().InProcessConn())(t)
		defer conn.Close()
		const header = "NATS/1.0\r\napp/tenant: a&b\r\napp/tenant: c\r\nK: v\r\n\r\n"
		fmt.Fprintf(conn, "CONNECT {\"headers\":true}\r\nHPUB fab.c.production.d.b.stranger %d %[1]d\r\n%s\r\n", len(header), header)
		got := awaitDeadLetters(t, b, 1)[0].Message.Header
		if want := (nats.Header{"app/tenant": {"a&b", "c"}, "K": {"v"}}); fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("the dead letter has the header %v, want %v", got, want)
		}
	})
}

// The subject of a dead letter is bounded, however long the subject of the message was.
func TestDeadLetterWithLongSubject(t *testing.T) {
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		b := join(t, s, "b", oneAttempt)
		subject := "fab.c.production.d.b." + strings.Repeat("x", 4060)
		natstest.Publish(t, s.Connect(), subject, nil)
		if d := awaitDeadLetters(t, b, 1)[0]; d.Subject != subject || d.Message.From != "_" {
			t.Errorf("a dead letter from %.20s with a subject of %d bytes", d.Message.From, len(d.Subject))
		}
	})
}
