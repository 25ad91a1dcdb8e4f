package fabric

import (
	"context"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// These steps must succeed for a test to show anything. The tests of package fabric_test take them, too.
var MustSend, MustFast, MustSendMsg, MustFlush, MustOpen = mustSend, mustFast, mustSendMsg, mustFlush, mustOpen

var StartServer = startServerWith

func mustSend(t testing.TB, ctx context.Context, n *Node, to PID, data []byte) {
	t.Helper()
	natstest.Check(t, n.Send(ctx, to, data))
}

func mustSendMsg(t testing.TB, ctx context.Context, n *Node, m *Message) {
	t.Helper()
	natstest.Check(t, n.SendMsg(ctx, m))
}

func mustFast(t testing.TB, ctx context.Context, n *Node, to PID, data []byte) {
	t.Helper()
	mustSendMsg(t, ctx, n, &Message{To: to, Mode: Fast, Data: data})
}

func mustReliable(t testing.TB, ctx context.Context, n *Node, to PID, data []byte) {
	t.Helper()
	mustSendMsg(t, ctx, n, &Message{To: to, Mode: Reliable, Data: data})
}

func mustFlush(t testing.TB, ctx context.Context, n *Node) {
	t.Helper()
	natstest.Check(t, n.Flush(ctx))
}

func mustReply(t testing.TB, m *Message, data []byte) {
	t.Helper()
	natstest.Check(t, m.Reply(t.Context(), data))
}

func mustOpen(t testing.TB, ctx context.Context, n *Node, to PID, name string, size int64) *OutStream {
	t.Helper()
	return natstest.Must(n.OpenStream(ctx, to, name, size))(t)
}

// ForgetAnnouncedSize makes s write a stream of any length, and declare it complete.
func ForgetAnnouncedSize(s *OutStream) { s.left = -1 }
