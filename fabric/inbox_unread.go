package fabric

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/pause"
)

// unreadCheckInterval is how often watchUnreadInbox checks. It reports an inbox at the second check
// in a row, so a program has at least this long to start its handler.
const unreadCheckInterval = 5 * time.Second

// watchUnreadInbox reports, in the log and in the vitals, that Reliable messages wait and nothing
// receives them. Their senders block when the link's window is full, long before the inbox is. The
// node does not drop the messages, because the program may only be slow to start.
func (n *Node) watchUnreadInbox() {
	in := &n.transport.inbound
	var before inboxProgress
	pause.Every(n.ctx, unreadCheckInterval, func() {
		now := in.inbox.progress()
		unread := now.stalled && now == before
		before = now
		if unread && !in.unread.Load() {
			in.log.Warn("nothing reads the inbox, so senders of Reliable messages and broadcasts will block; "+
				"call Handle, or set Inbox.Off, or set Inbox.OnFull to DropNewest if the node has services, topics or OnRequest",
				"pid", n.cfg.PID)
		}
		in.unread.Store(unread)
	})
}

// An inboxProgress shows whether the program takes messages from an inbox.
type inboxProgress struct {
	stalled bool   // there is no receiver, and some messages occupy the window of a link
	taken   uint64 // messages that have left the inbox
}

func (box *inbox) progress() inboxProgress {
	orphaned, _ := box.orphaned()
	box.mu.Lock()
	defer box.mu.Unlock()
	return inboxProgress{stalled: orphaned > 0 && box.n > box.counted, taken: box.received - uint64(box.n)}
}
