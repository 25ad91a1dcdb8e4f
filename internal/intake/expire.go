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

// Due reports whether it is time to call Expire. Expire does nothing before.
func (s *Links) Due(now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return now.Sub(s.expired) >= ExpireEvery
}

// Expire ends the links whose message in parts does not continue, streams whose writer is silent, and links
// that nobody uses. lives has the incarnations of those Senders that are in the view. While the node is not
// connected, it hears nobody, and that time does not count. Expire returns the PIDs whose message in parts
// was given up.
func (s *Links) Expire(now time.Time, connected bool, lives map[string]uint64) (gaveUp []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	since := now.Sub(s.expired)
	if since < ExpireEvery {
		return nil
	}
	newest := make(map[string]time.Time) // when the sender's last used link for messages was used
	for _, l := range s.links {
		l.mu.Lock()
		switch {
		case !connected:
			l.used = now
		case since > 2*ExpireEvery && !s.expired.IsZero():
			l.used = l.used.Add(min(since-ExpireEvery, now.Sub(l.used))) // this node did not run
		}
		if !l.isStream && l.used.After(newest[l.From]) {
			newest[l.From] = l.used
		}
		l.mu.Unlock()
	}
	for _, l := range s.links {
		l.mu.Lock()
		life, known := lives[l.From]
		if over, unfinished := l.over(now, life, known, l.used.Before(newest[l.From])); over {
			if unfinished {
				gaveUp = append(gaveUp, l.From)
			}
			s.retire(l, errdefs.ErrStreamStalled)
		}
		l.mu.Unlock()
	}
	s.past.expire(now, connected)
	s.pool.trim()
	s.expired = now
	return gaveUp
}

// over decides whether the link is to end, and whether a message in parts ends with it. life is the sender's
// incarnation; known says whether it is in the view. replaced says that the same PID has used another link
// for messages later. The caller holds l.mu.
func (l *Link) over(now time.Time, life uint64, known, replaced bool) (over, unfinished bool) {
	idle := now.Sub(l.used)
	if l.life == 0 {
		l.life = life
	}
	switch {
	case l.isStream: // its writer shows every few seconds that it is there
		return idle > wire.LinkStall, false
	case l.partial != nil && (idle > wire.LinkStall || idle > ExpireEvery && life != l.life):
		return true, true
	case idle <= wire.LinkIdle:
		return false, false
	}
	// An idle link stays if its sender is in the view, has the same incarnation, and has used no other link since.
	return !known || life != l.life || replaced, false
}
