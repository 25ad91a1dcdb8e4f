package channel

import (
	"context"
	"fmt"
	"slices"

	"github.com/natsfabric/natsfabric/fabric"
)

// maxQueue is the number of messages that may wait for a peer that has not joined. At that limit, the
// outbox blocks.
const maxQueue = 1000

// A peerQueue has the messages that wait for one peer.
type peerQueue[E any] struct {
	msgs       []queuedMsg[E] // guarded by Server.queueMu
	spaceFreed chan struct{}  // signals that msgs may have room again; one pending signal is enough
}

// A queuedMsg is a message, and the envelope that it was made from.
type queuedMsg[E any] struct {
	m        *fabric.Message
	envelope *E
}

// queueIfAbsent queues m if its peer has not joined, or if earlier messages to the peer are still queued.
// It returns false if m can be sent at once. Only sendLoop may call it.
func (s *Server[E]) queueIfAbsent(pid int, m *fabric.Message, e *E) bool {
	for {
		s.queueMu.Lock()
		q := s.queues[pid]
		if q == nil {
			if s.isMember(pid) {
				s.queueMu.Unlock()
				return false
			}
			q = &peerQueue[E]{spaceFreed: make(chan struct{}, 1)}
			s.queues[pid] = q
			s.forwarders.Go(func() { s.forwardQueue(pid, q) })
		}
		if len(q.msgs) < maxQueue {
			q.msgs = append(q.msgs, queuedMsg[E]{m, e})
			s.queueMu.Unlock()
			return true
		}
		s.queueMu.Unlock()
		select {
		case <-q.spaceFreed:
		case <-s.ctx.Done():
			return false
		}
	}
}

// forwardQueue waits until the peer has joined, and sends the messages in q in order. It returns when q is
// empty.
func (s *Server[E]) forwardQueue(pid int, q *peerQueue[E]) {
	come := s.awaitPeer(pid) || s.isMember(pid)
	for {
		s.queueMu.Lock()
		msgs := q.msgs
		q.msgs = nil
		if len(msgs) == 0 {
			delete(s.queues, pid)
			s.queueMu.Unlock()
			return
		}
		s.queueMu.Unlock()
		select {
		case q.spaceFreed <- struct{}{}:
		default:
		}
		for _, p := range msgs {
			err := fmt.Errorf("send to %d: %w: it has not come", pid, fabric.ErrNoPeer)
			if come {
				err = s.node.SendMsg(s.ctx, p.m)
			}
			if err != nil {
				s.fail(p.envelope, err)
			}
		}
	}
}

// awaitPeer waits until a peer has joined. It returns false if the server closes first.
func (s *Server[E]) awaitPeer(pid int) bool {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	go func() {
		select {
		case <-s.closing:
			cancel()
		case <-ctx.Done():
		}
	}()
	for c, err := range s.node.Changes(ctx) {
		if err != nil {
			return false
		}
		if n, ok := parsePID(c.Member.PID); ok && n == pid && c.Kind == fabric.Joined {
			return true
		}
	}
	return false
}

// isMember reports whether a peer is in the view.
func (s *Server[E]) isMember(pid int) bool {
	return slices.ContainsFunc(s.node.View().Members, func(m fabric.Member) bool {
		n, ok := parsePID(m.PID)
		return ok && n == pid
	})
}
