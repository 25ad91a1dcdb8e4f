package fabric

import (
	"context"
	"testing"
)

// These steps must succeed for a test to show anything. The tests of package fabric_test take them, too.
var MustSend, MustSendMsg, MustFlush, MustOpen = mustSend, mustSendMsg, mustFlush, mustOpen

var StartServer = startServerWith

func mustSend(t testing.TB, ctx context.Context, n *Node, to PID, data []byte) {
	t.Helper()
	if err := n.Send(ctx, to, data); err != nil {
		t.Fatalf("Send to %s: %v", to, err)
	}
}

func mustSendMsg(t testing.TB, ctx context.Context, n *Node, m *Message) {
	t.Helper()
	if err := n.SendMsg(ctx, m); err != nil {
		t.Fatalf("SendMsg of mode %v to %s: %v", m.Mode, m.To, err)
	}
}

func mustReliable(t testing.TB, ctx context.Context, n *Node, to PID, data []byte) {
	t.Helper()
	mustSendMsg(t, ctx, n, &Message{To: to, Mode: Reliable, Data: data})
}

func mustFlush(t testing.TB, ctx context.Context, n *Node) {
	t.Helper()
	if err := n.Flush(ctx); err != nil {
		t.Fatalf("Flush: %v", err)
	}
}

func mustReply(t testing.TB, m *Message, data []byte) {
	t.Helper()
	if err := m.Reply(t.Context(), data); err != nil {
		t.Fatalf("Reply: %v", err)
	}
}

func mustOpen(t testing.TB, ctx context.Context, n *Node, to PID, name string, size int64) *OutStream {
	t.Helper()
	out, err := n.OpenStream(ctx, to, name, size)
	if err != nil {
		t.Fatalf("OpenStream to %s: %v", to, err)
	}
	return out
}
