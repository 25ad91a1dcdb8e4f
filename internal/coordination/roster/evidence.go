package roster

import (
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/wake"
)

// Evidence reports to the fabric's coordinator that a process may have crashed. The report is sent as a
// signal, unless this node is the coordinator. Evidence is safe for concurrent use, and never blocks.
type Evidence struct {
	signals Signals
	logger  *slog.Logger

	mu            sync.Mutex   // guards the fields below
	queue         *reportQueue // nil unless this node coordinates
	lastReported  map[incarnation]time.Time
	listener      func(report) // receives this node's own reports while it is a standby; may be nil
	reconnectedAt time.Time    // when this node last connected again
	lastTakeover  takeover     // passed to the next reportQueue
}

// A reportQueue holds the reports that wait for the coordinator's memberTracker.
type reportQueue struct {
	reports     chan report // capacity 64: if it is full, a report is dropped, and the lease decides
	reconnected wake.Signal
	takeover    takeover
}

// A report is evidence that an incarnation has ended.
type report struct {
	incarnation
	sign Sign
}

// KindSuspect is the signal that carries a report to the coordinator.
const KindSuspect = "suspect"

// reportInterval is the minimum time between two reports of a node about the same incarnation.
const reportInterval = time.Second

// NewEvidence returns a node's Evidence.
func NewEvidence(signals Signals, logger *slog.Logger) *Evidence {
	return &Evidence{signals: signals, logger: logger, lastReported: map[incarnation]time.Time{}}
}

// Report reports the sign s about an incarnation, at most once per reportInterval.
func (e *Evidence) Report(pid string, inc uint64, s Sign) {
	r := report{incarnation{pid, inc}, s}
	now := time.Now()
	e.mu.Lock()
	throttled := now.Sub(e.lastReported[r.incarnation]) < reportInterval
	if !throttled {
		for id, at := range e.lastReported {
			if now.Sub(at) >= reportInterval {
				delete(e.lastReported, id)
			}
		}
		e.lastReported[r.incarnation] = now
	}
	queue, listener := e.queue, e.listener
	e.mu.Unlock()
	if listener != nil && !throttled {
		listener(r)
	}
	switch {
	case throttled:
	case queue != nil:
		queue.offer(r)
	default:
		if err := e.signals.Signal(KindSuspect, r.encode()); err != nil {
			e.logger.Debug("suspicion not reported", "pid", pid, "err", err)
		}
	}
}

// Missed records that a poll for pid found no responder. It notifies only this node's standby.
func (e *Evidence) Missed(pid string) {
	e.mu.Lock()
	listener := e.listener
	e.mu.Unlock()
	if listener != nil {
		listener(report{incarnation{pid: pid}, Unheard})
	}
}

// Reconnected records that this node has reconnected. Other nodes may be reconnecting too, so their absence
// is no evidence for a while.
func (e *Evidence) Reconnected() {
	e.mu.Lock()
	e.reconnectedAt = time.Now()
	queue := e.queue
	e.mu.Unlock()
	if queue != nil {
		queue.reconnected.Set()
	}
}

// reconnectGraceLeft returns how much of reconnectGrace remains since this node reconnected.
func (e *Evidence) reconnectGraceLeft() time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	return time.Until(e.reconnectedAt.Add(reconnectGrace))
}

// noteTakeover notes how this node has become the coordinator.
func (e *Evidence) noteTakeover(t takeover) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.lastTakeover = t
}

// onReport calls f with the reports of other nodes, until stop is called. f must not block.
func (e *Evidence) onReport(f func(report)) (stop func(), err error) {
	return e.signals.OnSignal(KindSuspect, func(_ string, data []byte) {
		if r, ok := parseReport(data); ok {
			f(r)
		}
	})
}

// listen returns a channel that receives when any node reports the coordinator pid, until stop is called.
func (e *Evidence) listen(pid string) (_ <-chan struct{}, stop func(), err error) {
	reported := wake.NewSignal()
	listener := func(r report) {
		if r.pid == pid {
			reported.Set()
		}
	}
	unsubscribe, err := e.onReport(listener)
	if err != nil {
		return nil, nil, err
	}
	set := func(listener func(report)) {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.listener = listener
	}
	set(listener)
	return reported, func() { unsubscribe(); set(nil) }, nil
}

// openQueue collects all reports in a new queue until close is called. The coordinator calls it.
func (e *Evidence) openQueue() (d *reportQueue, close func(), err error) {
	d = &reportQueue{reports: make(chan report, 64), reconnected: wake.NewSignal()}
	stop, err := e.onReport(d.offer)
	if err != nil {
		return nil, nil, err
	}
	e.mu.Lock()
	e.queue, d.takeover = d, e.lastTakeover
	e.mu.Unlock()
	return d, func() {
		stop()
		e.mu.Lock()
		defer e.mu.Unlock()
		if e.queue == d {
			e.queue = nil
		}
	}, nil
}

func (q *reportQueue) offer(r report) {
	select {
	case q.reports <- r:
	default:
	}
}

// A report on the wire has a version, the sign, the incarnation and the PID.
const reportVersion = 1

func (r report) encode() []byte {
	b := binary.AppendUvarint([]byte{reportVersion, byte(r.sign)}, r.inc)
	return append(b, r.pid...)
}

func parseReport(data []byte) (r report, ok bool) {
	rd := wireReader{data: data}
	version := rd.byte()
	sign := Sign(rd.byte())
	inc := rd.uint()
	ok = !rd.bad && version == reportVersion && sign > 0 && sign < numSigns && inc > 0 && len(rd.data) > 0
	return report{incarnation{string(rd.data), inc}, sign}, ok
}

// A Probe checks with the server whether anybody subscribes to the messages of a PID. It returns an error
// if the server gave no reply, and [ErrOtherCluster] if the reply proves nothing.
type Probe func(ctx context.Context, pid string) (taken bool, err error)

// ErrOtherCluster means that a probe found no responder for a process in another NATS cluster. A
// server says the same while its gateway or leaf connection reconnects, so that is no evidence.
var ErrOtherCluster = errors.New("no responder in another NATS cluster")

// probeTimeout limits one probe.
const probeTimeout = 2 * time.Second

// run probes the process pid.
func (p Probe) run(ctx context.Context, pid string) probeResult {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	taken, err := p(ctx, pid)
	switch {
	case errors.Is(err, ErrOtherCluster):
		return inconclusive
	case err != nil:
		return probeFailed
	case taken:
		return hasResponder
	}
	return noResponder
}
