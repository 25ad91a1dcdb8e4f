package consume

import (
	"context"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
)

// A soloGate lets a message that is suspected of crashing its process run alone, so that another crash can be blamed on it.
type soloGate struct {
	*memberEnv
	host soloHost

	// memberEnv.mu guards the fields below.
	solo            *keyQueue // the key whose message runs alone, or nil
	othersPaused    bool      // no other handler may start
	lastFastRequest time.Time // when a suspect that is not known to be slow last asked to run, or partitions were assigned
}

// A soloHost is what a soloGate needs from the Consumer. The gate holds memberEnv.mu during each call, except for saveInflight.
type soloHost interface {
	runningKeys() []*keyQueue
	wakeUp()
	saveInflight(p *partition, report bool)
}

// isFinalAttempt reports whether a crash counts against m however long its handler has run.
func (g *soloGate) isFinalAttempt(m *Message) bool {
	return m.Attempt >= max(g.cfg.Attempts, 3)+extraSoloAttempts
}

// admit reports whether a suspect may start now. A suspect should run alone, but most suspects are innocent
// and fast, so:
//
//   - A suspect that is not known to be slow runs alone as soon as no other suspect runs.
//   - A slow suspect waits for the fast ones, and runs alone only in its final attempt.
//   - While a slow suspect runs, others may start next to it, at intervals, unless they have crashed next
//     to one before.
//
// The caller holds g.mu.
func (g *soloGate) admit(q *keyQueue, inflight consumerecord.InflightMsg, final bool) bool {
	taken := g.solo != nil // another suspect runs
	slow := false          // a slow one runs
	begun := false         // one has just started without running alone
	for _, other := range g.host.runningKeys() {
		age := time.Since(other.takenAt)
		taken = taken || other.besideSlow && age < soloTimeout
		begun = begun || other.besideSlow && age < pollInterval

		isSuspect := other.besideSlow || other == g.solo
		isSlow := age >= soloPause || other.inflight.Slow
		if isSuspect && isSlow && other.inflight.Running {
			slow = true
		}
	}
	if !inflight.Slow {
		g.lastFastRequest = time.Now()
	}

	switch {
	case inflight.Slow && (taken || time.Since(g.lastFastRequest) < soloPause):
		return false
	case inflight.Slow && !final:
		q.besideSlow = true
	case !taken:
		g.solo, g.othersPaused = q, true
		return true
	case !slow:
		return false // the suspect that runs may be done soon, and this one can then run alone
	case begun:
		return false // so that one crash involves few suspects
	case inflight.BesideSlow:
		return false // another crash next to a slow suspect would not show which of them causes it
	case g.othersPaused, g.solo != nil && g.solo.inflight.Alone:
		return false // a crash would be blamed on the suspect that runs alone
	default:
		q.besideSlow = true
	}
	return true
}

// isolate prepares the attempt at m, the first message of q, in which it runs alone. It waits for the handlers that have
// just started. It then marks m as alone in the stored cursor, so that the next owner blames a crash on m.
// The caller must call end when the handler has returned.
func (g *soloGate) isolate(q *keyQueue, m *Message) (end func()) {
	for g.ctx.Err() == nil && !g.tryMarkAlone(q) {
		pause.For(g.ctx, time.Millisecond)
	}
	g.host.saveInflight(q.partition, true)
	long, last := soloTimeout, g.isFinalAttempt(m)
	if last {
		long = finalSoloTimeout
	}
	running, returned := context.WithCancel(g.ctx)
	g.wg.Go(func() {
		pause.For(running, soloPause)
		g.resumeOthers(q, last, true)
		pause.For(running, long)
		g.resumeOthers(q, false, false)
	})
	return returned
}

// tryMarkAlone marks the message of q as running alone, if all other handlers have been running for at
// least soloPause. It reports whether it has done so.
func (g *soloGate) tryMarkAlone(q *keyQueue) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, other := range g.host.runningKeys() {
		if other != q && time.Since(other.takenAt) < soloPause {
			return false
		}
	}
	q.inflight.Alone = true
	return true
}

// resumeOthers saves that the message of q no longer runs alone, and then lets other handlers start. With
// keepBlame, the cursor keeps marking the message as alone while its handler runs. With keepSolo, other
// suspects keep waiting.
func (g *soloGate) resumeOthers(q *keyQueue, keepBlame, keepSolo bool) {
	g.mu.Lock()
	q.inflight.Alone = q.inflight.Alone && keepBlame
	g.mu.Unlock()
	g.host.saveInflight(q.partition, false)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.othersPaused = false
	if !keepSolo {
		g.solo = nil
	}
	g.host.wakeUp()
}

// pausesOthers reports whether a suspect runs alone, so that no other handler may start. The caller holds g.mu.
func (g *soloGate) pausesOthers() bool { return g.othersPaused }

// expectFastSuspects makes slow suspects wait, because new partitions may bring fast ones. The caller holds g.mu.
func (g *soloGate) expectFastSuspects() { g.lastFastRequest = time.Now() }
