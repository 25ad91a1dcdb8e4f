package consume

import (
	"context"
	"time"

	"github.com/natsfabric/natsfabric/internal/pause"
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
	startWorker()
	saveInflight(p *partition, report bool)
}

// isFinalAttempt reports whether a crash counts against m however long its handler has run.
func (g *soloGate) isFinalAttempt(m *Message) bool {
	return m.Attempt >= max(g.cfg.Attempts, 3)+extraSoloAttempts
}

// admit reports whether a message that should run alone may begin. The caller holds g.mu.
//
// Most such messages are harmless and quick, and must not wait for long. So those that are known to be slow come last, and
// hold up no other handler before their final attempt. While one is slow, the others run beside it, one after the other,
// unless they have crashed there before.
func (g *soloGate) admit(q *keyQueue, inflight inflightMsg, final bool) bool {
	taken, slow, begun := g.solo != nil, false, false
	for _, other := range g.host.runningKeys() {
		age := time.Since(other.takenAt)
		taken = taken || other.besideSlow && age < soloTimeout
		begun = begun || other.besideSlow && age < pollInterval
		slow = slow || (other.besideSlow || other == g.solo) && other.inflight.Running && (age >= soloPause || other.inflight.Slow)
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
	default:
		q.besideSlow = slow && !begun && !inflight.BesideSlow && !g.othersPaused && (g.solo == nil || !g.solo.inflight.Alone)
	}
	return q.besideSlow
}

// isolate waits for the handlers that have just begun, and notes that m, the first message of s, runs alone. The caller must
// call end when the handler has returned.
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

// tryMarkAlone reports whether all handlers but that of s have been running for long. Then it marks the message of s as alone.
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

// resumeOthers lets other handlers begin, when the record has stopped saying that the message of s is alone. With alone, the record
// goes on saying so while its handler runs. With solo, other messages that must run alone still wait.
func (g *soloGate) resumeOthers(q *keyQueue, alone, solo bool) {
	g.mu.Lock()
	q.inflight.Alone = q.inflight.Alone && alone
	g.mu.Unlock()
	g.host.saveInflight(q.partition, false)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.othersPaused = false
	if !solo {
		g.solo = nil
	}
	g.host.startWorker()
}

// pausesOthers reports whether a suspect runs alone, so that no other handler may start. The caller holds g.mu.
func (g *soloGate) pausesOthers() bool { return g.othersPaused }

// expectFastSuspects makes slow suspects wait, because new partitions may bring fast ones. The caller holds g.mu.
func (g *soloGate) expectFastSuspects() { g.lastFastRequest = time.Now() }
