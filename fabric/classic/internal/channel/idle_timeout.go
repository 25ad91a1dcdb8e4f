package channel

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
)

// awaitSilence returns when no message has come for Config.Silence. Servers can start one after the other: the
// time begins with the first message, or a lease after all peers have joined. Until then, a peer can be a
// process of an earlier run, whose lease has not expired.
func (s *Server[E]) awaitSilence(ctx context.Context, heard <-chan bool) {
	changed := make(chan struct{}, 1) // one is enough, because the reader looks at the newest view
	s.wg.Go(func() {
		for range s.node.Changes(ctx) { //nolint:errcheck // an error ends the sequence
			select {
			case changed <- struct{}{}:
			default:
			}
		}
	})
	limit, begun := s.cfg.Silence+s.node.Lease(), false
	var silence <-chan time.Time
	for {
		select {
		case busy := <-heard:
			limit, begun, silence = s.cfg.Silence, true, nil
			if !busy {
				silence = time.After(limit)
			}
		case <-changed:
			switch {
			case begun:
			case !s.allPeersJoined():
				silence = nil
			case silence == nil:
				silence = time.After(limit)
			}
		case <-silence:
			return
		case <-ctx.Done():
			return
		}
	}
}

// allPeersJoined reports whether all of Config.Peers are members.
func (s *Server[E]) allPeersJoined() bool {
	members := s.node.View().Members
	return !slices.ContainsFunc(s.cfg.Peers, func(pid int) bool {
		return !slices.ContainsFunc(members, func(m fabric.Member) bool { return string(m.PID) == strconv.Itoa(pid) })
	})
}
