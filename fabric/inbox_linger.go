package fabric

import (
	"sync/atomic"

	"github.com/natsfabric/natsfabric/internal/messaging/publish"
)

// A lingerHint tells the publisher whether the program has more messages to take. The publisher
// then batches what the program sends meanwhile, so that a forwarded burst stays together.
type lingerHint struct {
	out *publish.Publisher // nil except in the node's inbox
	// arriving means that the dispatcher is in the middle of a burst. An empty inbox then only
	// shows that the program is faster than the dispatcher.
	arriving atomic.Bool
}

// messageTaken is called when the program has taken a message, with the number that are left. The
// caller holds inbox.mu.
func (h *lingerHint) messageTaken(left int) {
	if h.out != nil {
		h.out.MessageTaken(left > 0 || h.arriving.Load())
	}
}

// inboxEmpty is called when the inbox has no message for the program. The caller holds inbox.mu.
func (h *lingerHint) inboxEmpty() {
	if h.out != nil && !h.arriving.Load() {
		h.out.InboxEmptied()
	}
}

// beginBurst is called by the dispatcher before it delivers a full batch.
func (box *inbox) beginBurst() { storeIfChanged(&box.linger.arriving, true) }

// endBurst is called by the dispatcher when it has delivered everything.
func (box *inbox) endBurst() {
	if !box.linger.arriving.Load() {
		return
	}

	box.mu.Lock()
	defer box.mu.Unlock()
	box.linger.arriving.Store(false)
	if box.n == 0 {
		box.linger.inboxEmpty()
	}
}
