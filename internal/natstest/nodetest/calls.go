package nodetest

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/status"
)

// FirstError reads seq until its first error, and returns that.
func FirstError[T any](seq iter.Seq2[T, error]) error {
	for _, err := range seq {
		if err != nil {
			return err
		}
	}
	return nil
}

// Unless returns nil for the error with which a healthy fabric answers the call.
func Unless(answer, err error) error {
	if errors.Is(err, answer) {
		return nil
	}
	return err
}

// BroadcastDurable sends an empty durable message to everyone, for which n lists the mailboxes.
func BroadcastDurable(ctx context.Context, n *fabric.Node) error {
	return n.SendMsg(ctx, &fabric.Message{To: fabric.Everyone, Mode: fabric.Durable})
}

// ReadWholeStatus also fails if a part of the status is missing, which status.Read tolerates.
func ReadWholeStatus(ctx context.Context, n *fabric.Node) error {
	f, err := status.Read(ctx, status.Config{Node: n})
	if err != nil || len(f.Unread) == 0 {
		return err
	}

	unread := fmt.Sprint(f.Unread) // it has only the text of each error
	if strings.Contains(unread, context.DeadlineExceeded.Error()) {
		return fmt.Errorf("%w: %s", context.DeadlineExceeded, unread)
	}
	return errors.New(unread)
}

// AdvisedToken returns the token of the repair that text advises.
func AdvisedToken(t *testing.T, text string) uint64 {
	t.Helper()
	match := regexp.MustCompile(`fabric repair --min-token (\d+) -k t `).FindStringSubmatch(text)
	if match == nil {
		t.Fatalf("no repair is advised: %s", text)
	}
	return natstest.Must(strconv.ParseUint(match[1], 10, 64))(t)
}

// CheckMailDelivery sends a durable message, which must be the next one that its receiver gets.
func CheckMailDelivery(t *testing.T, from, to *fabric.Node) {
	t.Helper()
	ctx := natstest.Within(t, WaitTimeout)
	natstest.Check(t, from.SendMsg(ctx, &fabric.Message{To: to.PID(), Mode: fabric.Durable, Data: []byte("letter")}))
	m, err := to.Receive(ctx)
	if err != nil || m.From != from.PID() || string(m.Data) != "letter" {
		t.Fatalf("Receive = %v, %v, want the letter", m, err)
	}
	natstest.Check(t, m.Done(ctx, nil))
}

// CheckMessaging sends a message, a broadcast and a request from one node to another.
func CheckMessaging(t *testing.T, from, to *fabric.Node) {
	t.Helper()
	if from == to {
		return
	}
	ctx := natstest.Within(t, WaitTimeout)
	natstest.Check(t, from.Send(ctx, to.PID(), []byte("sent")))
	natstest.Check(t, from.Broadcast(ctx, []byte("cast")))
	if err := from.Flush(ctx); err != nil {
		t.Fatalf("Flush of %s = %v", from.PID(), err)
	}
	large := &fabric.Message{To: to.PID(), Type: "large", Data: make([]byte, 3<<20)} // more than max_payload
	answered := natstest.Go(func() error {
		for want := map[string]bool{"sent": true, "cast": true, "large": true, "acked": true, "asked": true}; len(want) > 0; {
			m, err := to.Receive(ctx)
			if err != nil {
				return fmt.Errorf("%v, not received: %v", err, want)
			}
			if m.From != from.PID() {
				continue // an earlier broadcast
			}
			delete(want, string(m.Data))
			if len(m.Data) == len(large.Data) {
				delete(want, m.Type)
			}
			if m.IsRequest() {
				if err := m.Reply(ctx, []byte("answer")); err != nil {
					return err
				}
			}
		}
		return nil
	})
	for _, m := range []*fabric.Message{large, {To: to.PID(), Mode: fabric.Acked, Data: []byte("acked")}} {
		if err := from.SendMsg(ctx, m); err != nil {
			t.Errorf("SendMsg of %s to %s = %v", from.PID(), to.PID(), err)
		}
	}
	m, err := from.Request(ctx, to.PID(), []byte("asked"))
	if err != nil || string(m.Data) != "answer" {
		t.Errorf("Request of %s to %s = %v, %v", from.PID(), to.PID(), m, err)
	}
	if err := <-answered; err != nil {
		t.Errorf("%s from %s: %v", to.PID(), from.PID(), err)
	}
	if _, err := from.Request(ctx, "nobody", nil); !errors.Is(err, fabric.ErrNoPeer) {
		t.Errorf("Request to nobody = %v, want ErrNoPeer", err)
	}
}
