package lease

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/level"
)

// Alive reports whether a process seems to be alive, and returns its session. It seems so if it holds its PID, and has
// renewed its session within its lease. claim and session are the records of the PID, and now is the time by the
// server's clock. Read the clock before the records: otherwise a slow read makes them look old.
//
// Every list of living processes goes by Alive. But it compares times, so it allows nobody to take over a claim.
func Alive(claim, session kv.Entry, now time.Time) (SessionRecord, bool) {
	s, err := ParseSession(session)
	if err != nil {
		return SessionRecord{}, false
	}
	c, err := ParsePID(claim)
	return s, err == nil && c.Held() && claim.Rev == s.Inc && now.Before(s.Ends(session))
}

// Ends returns when the lease ends, by the server's clock, if the session is not renewed. e is the entry of r.
func (r SessionRecord) Ends(e kv.Entry) time.Time { return e.Stored.Add(r.Lease()) }

// AliveAs reads whether a process seems to be [Alive] under pid, and returns its session. If the PID has no session,
// that is the zero SessionRecord.
func AliveAs(ctx context.Context, b *kv.Bucket, pid string) (SessionRecord, bool, error) {
	var (
		now            time.Time
		claim, session kv.Entry
		errs           [3]error
		wg             sync.WaitGroup // the three reads take one round trip together
	)
	wg.Go(func() { now, errs[0] = b.Clock(ctx) })
	wg.Go(func() { claim, errs[1] = b.Get(ctx, KeyPID(pid)) })
	wg.Go(func() { session, errs[2] = b.Get(ctx, KeySession(pid)) })
	wg.Wait()
	if err := cmp.Or(errs[:]...); err != nil {
		return SessionRecord{}, false, err
	}
	r, alive := Alive(claim, session, now)
	return r, alive, nil
}

// A process has a session. It may have left or died lately.
type process struct {
	SessionRecord
	alive bool          // see [Alive]
	held  bool          // it holds its PID: it has not left, and nobody has found it dead
	age   time.Duration // of the session's record, by the server's clock
}

// processes reads all sessions, and the claims of their PIDs.
func processes(ctx context.Context, b *kv.Bucket) ([]process, error) {
	now, err := b.Clock(ctx)
	if errors.Is(err, kv.ErrNoBucket) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	sessions, err := b.List(ctx, Sessions)
	if err != nil {
		return nil, err
	}
	keys := make([]string, len(sessions))
	for i, e := range sessions {
		keys[i] = KeyPID(PIDOf(e.Key))
	}
	entries, err := b.GetAll(ctx, keys)
	if err != nil {
		return nil, err
	}
	claims := make(map[string]kv.Entry, len(entries))
	for _, e := range entries {
		claims[PIDOf(e.Key)] = e
	}
	var all []process
	for _, e := range sessions {
		claim := claims[PIDOf(e.Key)]
		if r, alive := Alive(claim, e, now); r.Inc != 0 {
			all = append(all, process{r, alive, claim.Rev == r.Inc, now.Sub(e.Stored)})
		}
	}
	return all, nil
}

// Speakers reads the sessions of all processes that seem to be [Alive].
func Speakers(ctx context.Context, b *kv.Bucket) ([]SessionRecord, error) {
	all, err := processes(ctx, b)
	var alive []SessionRecord
	for _, p := range all {
		if p.alive {
			alive = append(alive, p.SessionRecord)
		}
	}
	return alive, err
}

// Behind returns the PID of a process that does not speak lvl, or "" if there is none. gone is true if all such
// processes have ended, but so recently that they may be restarting: within the longest lease. The server
// forgets processes that ended more than a minute ago.
func Behind(ctx context.Context, b *kv.Bucket, lvl int) (pid string, gone bool, err error) {
	all, err := processes(ctx, b)
	for _, p := range all {
		switch {
		case level.Of(p.Level) >= lvl:
		case p.alive:
			return p.PID, false, err
		case p.held && p.age < 2*p.Lease(), p.age < b.Longest():
			pid, gone = p.PID, true
		}
	}
	return pid, gone, err
}
