package fabric

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
)

// unlistedSenders has the processes outside the view that have sent something to this node, so that
// the answers to them can use a link. Each is a guest, a new member or a passive node, which only
// the session of its PID tells. That session is read at the first send. No other PID costs a read,
// so sends to plain NATS clients never wait.
type unlistedSenders struct {
	scope *conn.Scope
	// readSession returns the session of a PID. ok is false if none is alive, or the read fails.
	readSession func(ctx context.Context, pid PID) (_ lease.SessionRecord, ok bool)

	mu sync.Mutex // guards the fields below, and those of each unlistedSender
	// When young is full, it replaces old.
	young, old map[PID]*unlistedSender
}

// An unlistedSender is what is known of a PID since its latest process was heard.
type unlistedSender struct {
	heardNonce string
	// holder is the process that takes links under the PID. It is zero until a read has found one.
	holder linkHolder

	firstRead chan struct{} // nil until the first read begins, and closed when that has ended
	waitUntil time.Time     // when sends stop waiting for the first read
	nextRead  time.Time     // the earliest time for another read
}

// A linkHolder is a process of this library that has a lease and an inbox.
type linkHolder struct {
	nonce   string
	isGuest bool
}

const (
	// maxSessionWait limits how long sends wait for the first read of a session.
	maxSessionWait = 250 * time.Millisecond
	// sessionRereadInterval is the least time between two reads for one process. A read that finds
	// no holder is repeated, because it may have failed, or the guest may have been between two
	// leases. No send waits for such a repetition.
	sessionRereadInterval = claimReadTimeout
)

// find returns the entry for pid, or nil. The caller holds u.mu.
func (u *unlistedSenders) find(pid PID) *unlistedSender {
	if s := u.young[pid]; s != nil {
		return s
	}
	return u.old[pid]
}

// add records that a process has sent something. It does not block.
func (u *unlistedSenders) add(pid PID, nonce string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	s := u.find(pid)
	if s == nil || s.heardNonce != nonce {
		s = &unlistedSender{heardNonce: strings.Clone(nonce)}
	}

	// A decoder reports a process again once it has seen maxOrigins others.
	if u.young == nil || len(u.young) >= maxOrigins {
		u.young, u.old = map[PID]*unlistedSender{}, u.young
	}
	u.young[PID(strings.Clone(string(pid)))] = s
}

// holderOf returns what is known of the holder of pid. It does not block.
func (u *unlistedSenders) holderOf(pid PID) linkHolder {
	u.mu.Lock()
	defer u.mu.Unlock()
	if s := u.find(pid); s != nil {
		return s.holder
	}
	return linkHolder{}
}

// forgetHolder records that no process holds pid any longer.
func (u *unlistedSenders) forgetHolder(pid PID) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if s := u.find(pid); s != nil {
		s.holder = linkHolder{}
	}
}

// takesLinks reports whether pid has sent something, and has a linkHolder. It may wait for up to
// maxSessionWait. If ctx ends first, it returns the cause.
func (u *unlistedSenders) takesLinks(ctx context.Context, pid PID) (bool, error) {
	u.mu.Lock()
	s := u.find(pid)
	if s == nil || s.holder.nonce != "" {
		u.mu.Unlock()
		return s != nil, nil
	}
	read := u.planRead(s, pid)
	firstRead, wait := s.firstRead, time.Until(s.waitUntil)
	u.mu.Unlock()

	if read != nil && !u.scope.Go(read) {
		return false, ErrClosed
	}
	if wait <= 0 {
		return false, nil
	}

	select {
	case <-firstRead:
	case <-time.After(wait):
	case <-ctx.Done():
		return false, context.Cause(ctx)
	}
	return u.holderOf(pid).nonce != "", nil
}

// planRead returns a function that reads the session for s, or nil if no read is due. The caller
// holds u.mu.
func (u *unlistedSenders) planRead(s *unlistedSender, pid PID) func() {
	now := time.Now()
	if now.Before(s.nextRead) {
		return nil
	}
	s.nextRead = now.Add(sessionRereadInterval)

	done := make(chan struct{})
	if s.firstRead == nil {
		s.firstRead = done
		s.waitUntil = now.Add(maxSessionWait)
	}
	return func() {
		defer close(done)
		if holder := u.readHolder(pid); holder.nonce != "" {
			u.mu.Lock()
			defer u.mu.Unlock()
			s.holder = holder
		}
	}
}

// readHolder reads the session of pid. The result is zero if that shows no linkHolder.
func (u *unlistedSenders) readHolder(pid PID) linkHolder {
	ctx, cancel := context.WithTimeout(u.scope.Ctx, claimReadTimeout)
	defer cancel()
	session, ok := u.readSession(ctx, pid)
	if !ok || session.NoInbox {
		return linkHolder{}
	}
	return linkHolder{nonce: lease.ParseReport(session.More).Nonce, isGuest: session.Guest}
}

// aliveSession implements unlistedSenders.readSession.
func (cfg *transportConfig) aliveSession(ctx context.Context, pid PID) (lease.SessionRecord, bool) {
	if cfg.bucket == nil {
		return lease.SessionRecord{}, false
	}
	session, alive, err := lease.AliveAs(ctx, cfg.bucket, string(pid))
	return session, alive && err == nil
}

// receiverNonce implements publish.Config.NonceOf.
func (tp *transport) receiverNonce(pid string) string {
	if tp.cfg.peers.isMember(PID(pid)) {
		return tp.cfg.nonceOf(pid)
	}
	if holder := tp.unlisted.holderOf(PID(pid)); holder.isGuest {
		return holder.nonce
	}
	return ""
}

// isGuest implements publish.Config.IsGuest.
func (tp *transport) isGuest(pid string) bool {
	return !tp.cfg.peers.isMember(PID(pid)) && tp.unlisted.holderOf(PID(pid)).isGuest
}
