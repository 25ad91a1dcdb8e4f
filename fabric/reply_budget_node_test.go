package fabric_test

import (
	"context"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A handler that waits for a reply frees no memory in the inbox, so no reply may depend on that.
func TestLargeRepliesPassABacklog(t *testing.T) {
	natstest.Medium(t)
	const size, inboxBytes = 300 << 10, 600 << 10
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		a, _, b := joinTwo(t, s, func(c *fabric.Config) { c.Inbox.Bytes = inboxBytes })
		ctx := t.Context()
		reply := func(context.Context, *fabric.Message) ([]byte, error) { return make([]byte, size), nil }
		go a.Handle(ctx, 1, reply)
		go a.Serve(ctx, "store", 1, reply)
		for range inboxBytes / size {
			mustSendMsg(t, ctx, a, &fabric.Message{To: "b", Mode: fabric.Reliable, Data: make([]byte, size)})
		}
		time.Sleep(time.Second)

		// Together the replies exceed their own budget too, so each must release its memory.
		if _, err := b.Request(ctx, "a", nil); err != nil {
			t.Errorf("Request: %v, want a reply", err)
		}
		if _, err := b.Anycast(ctx, "store", nil); err != nil {
			t.Errorf("Anycast: %v, want a reply", err)
		}
		for _, err := range b.Gather(ctx, fabric.Query{}, nil) {
			if err != nil {
				t.Errorf("Gather: %v, want a reply", err)
			}
		}
		if got := b.Stats().Assembling; got != inboxBytes {
			t.Errorf("%d bytes are reserved, want the %d of the backlog", got, inboxBytes)
		}
	})
}
