package intake

import (
	"time"

	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// Senders returns the PIDs that have links to this node.
func (ls *Links) Senders() map[string]bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	pids := make(map[string]bool)
	for _, l := range ls.links {
		pids[l.From] = true
	}
	return pids
}

// ExpireDue reports whether ExpireInterval has passed since Expire last ran. Until then, Expire does
// nothing.
func (ls *Links) ExpireDue(now time.Time) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return now.Sub(ls.lastExpire) >= ExpireInterval
}

// Expire closes links that are unused, links with a stalled message in parts, and streams whose writer has
// gone silent. incarnations maps those Senders that are in the view to their incarnations. Time during
// which the node is disconnected does not count, because it could not have received anything. Expire
// returns the PIDs whose incomplete messages it dropped.
func (ls *Links) Expire(now time.Time, connected bool, incarnations map[string]uint64) (abandoned []string) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	since := now.Sub(ls.lastExpire)
	if since < ExpireInterval {
		return nil
	}
	newest := make(map[string]time.Time) // per sender, the latest activity on any of its message links
	for _, l := range ls.links {
		l.mu.Lock()
		switch {
		case !connected:
			l.lastActive = now
		case since > 2*ExpireInterval && !ls.lastExpire.IsZero():
			l.lastActive = l.lastActive.Add(min(since-ExpireInterval, now.Sub(l.lastActive))) // this process was paused
		}
		if !l.isStream && l.lastActive.After(newest[l.From]) {
			newest[l.From] = l.lastActive
		}
		l.mu.Unlock()
	}
	for _, l := range ls.links {
		l.mu.Lock()
		incarnation, known := incarnations[l.From]
		if expire, unfinished := l.shouldExpire(now, incarnation, known, l.lastActive.Before(newest[l.From])); expire {
			if unfinished {
				abandoned = append(abandoned, l.From)
			}
			ls.closeLink(l, errdefs.ErrStreamStalled)
		}
		l.mu.Unlock()
	}
	ls.closed.expire(now, connected)
	ls.pool.trim()
	ls.lastExpire = now
	return abandoned
}

// shouldExpire reports whether the link should be closed, and whether an incomplete message would be
// dropped with it. known says whether the sender is in the view, and incarnation is its incarnation there.
// replaced means that the same PID has since used another message link. The caller holds l.mu.
func (l *Link) shouldExpire(now time.Time, incarnation uint64, known, replaced bool) (expire, unfinished bool) {
	idle := now.Sub(l.lastActive)
	if l.incarnation == 0 {
		l.incarnation = incarnation
	}
	switch {
	case l.isStream: // a live writer sends a keepalive probe every few seconds
		return idle > wire.LinkStallTimeout, false
	case l.partial != nil && idle > wire.LinkStallTimeout:
		return true, true
	case l.partial != nil && idle > ExpireInterval && incarnation != l.incarnation:
		// The sender has left or failed, and the memory of its message may block other senders.
		return true, true
	case idle <= wire.LinkIdleTimeout:
		return false, false
	}
	// An idle link is kept as long as the process that opened it is in the view and has not switched to
	// another link.
	return !known || incarnation != l.incarnation || replaced, false
}
