package intake

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// Senders returns the PIDs that have links to this node.
func (s *Links) Senders() map[string]bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	pids := make(map[string]bool)
	for _, l := range s.links {
		pids[l.From] = true
	}
	return pids
}

// ExpireDue reports whether it is time to call Expire. Expire does nothing before.
func (s *Links) ExpireDue(now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return now.Sub(s.lastExpire) >= ExpireInterval
}

// Expire ends the links whose message in parts does not continue, streams whose writer is silent, and links
// that nobody uses. lives has the incarnations of those Senders that are in the view. While the node is not
// connected, it hears nobody, and that time does not count. Expire returns the PIDs whose message in parts
// was given up.
func (s *Links) Expire(now time.Time, connected bool, incarnations map[string]uint64) (abandoned []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	since := now.Sub(s.lastExpire)
	if since < ExpireInterval {
		return nil
	}
	newest := make(map[string]time.Time) // when the sender's last used link for messages was used
	for _, l := range s.links {
		l.mu.Lock()
		switch {
		case !connected:
			l.lastActive = now
		case since > 2*ExpireInterval && !s.lastExpire.IsZero():
			l.lastActive = l.lastActive.Add(min(since-ExpireInterval, now.Sub(l.lastActive))) // this node did not run
		}
		if !l.isStream && l.lastActive.After(newest[l.From]) {
			newest[l.From] = l.lastActive
		}
		l.mu.Unlock()
	}
	for _, l := range s.links {
		l.mu.Lock()
		incarnation, known := incarnations[l.From]
		if expire, unfinished := l.shouldExpire(now, incarnation, known, l.lastActive.Before(newest[l.From])); expire {
			if unfinished {
				abandoned = append(abandoned, l.From)
			}
			s.closeLink(l, errdefs.ErrStreamStalled)
		}
		l.mu.Unlock()
	}
	s.closed.expire(now, connected)
	s.pool.trim()
	s.lastExpire = now
	return abandoned
}

// shouldExpire decides whether the link is to end, and whether a message in parts ends with it. life is the sender's
// incarnation; known says whether it is in the view. replaced says that the same PID has used another link
// for messages later. The caller holds l.mu.
func (l *Link) shouldExpire(now time.Time, incarnation uint64, known, replaced bool) (expire, unfinished bool) {
	idle := now.Sub(l.lastActive)
	if l.incarnation == 0 {
		l.incarnation = incarnation
	}
	switch {
	case l.isStream: // its writer shows every few seconds that it is there
		return idle > wire.LinkStallTimeout, false
	case l.partial != nil && (idle > wire.LinkStallTimeout || idle > ExpireInterval && incarnation != l.incarnation):
		return true, true
	case idle <= wire.LinkIdleTimeout:
		return false, false
	}
	// An idle link stays if its sender is in the view, has the same incarnation, and has used no other link since.
	return !known || incarnation != l.incarnation || replaced, false
}
