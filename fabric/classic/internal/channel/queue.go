package channel

import (
	"context"
	"fmt"
	"slices"

	"github.com/natsfabric/natsfabric/fabric"
)

// maxQueue is how many messages may wait for a peer that is not there. If there are more, the outbox waits.
const maxQueue = 1000

// A peerQueue has the messages that wait for one peer.
type peerQueue[E any] struct {
	msgs       []queuedMsg[E] // guarded by Server.queueMu
	spaceFreed chan struct{}  // capacity 1: has a token if there may be room again
}

// A queuedMsg is a message, and the envelope that it was made from.
type queuedMsg[E any] struct {
	m        *fabric.Message
	envelope *E
}

// queueIfAbsent queues m if its peer is not there, or if other messages to the peer wait. It returns false if m can
// be sent at once. Only the goroutine that reads the outbox may call it.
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

// forwardQueue waits until the peer is there, and sends the messages in q in their order. It ends when q is
// empty.
func (s *Server[E]) forwardQueue(pid int, q *peerQueue[E]) {
	come := s.awaitPeer(pid) || s.isMember(pid)
	for {
		s.queueMu.Lock()
		posts := q.msgs
		if q.msgs = nil; len(posts) == 0 {
			delete(s.queues, pid)
			s.queueMu.Unlock()
			return
		}
		s.queueMu.Unlock()
		select {
		case q.spaceFreed <- struct{}{}:
		default:
		}
		for _, p := range posts {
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
