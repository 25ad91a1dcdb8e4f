package fabric

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/messaging/gap"
	"github.com/natsfabric/natsfabric/internal/nats/conn"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// topicGaps connects package gap to a node. It carries the reports of publishers in both
// directions, and turns each alarm into the event [Missed].
type topicGaps struct {
	*transportEnv
	inbound *inbound

	reporter   *gap.Reporter
	watcher    gap.Watcher
	dispatcher gap.Reader // reads the topics of JoinTopic
	events     atomic.Uint64

	// Each is set when the node has warned that the server refuses that use of the reports.
	publishDenied, subscribeDenied atomic.Bool

	mu        sync.Mutex         // guards the fields below
	listeners int                // the node's subscriptions to topics
	reports   *nats.Subscription // nil while listeners is 0
	watching  bool               // the watcher's goroutine has started
}

// newTopicGaps returns the topicGaps of tp, whose other components need not exist yet.
func newTopicGaps(tp *transport) *topicGaps {
	g := &topicGaps{transportEnv: tp.transportEnv, inbound: &tp.inbound}
	g.reporter = gap.NewReporter(gap.ReporterConfig{
		Nonce: tp.nonce, Send: g.sendReport, MaxPayload: func() int64 { return tp.out.MaxPayload() },
	})
	g.dispatcher.CatchUp = func() bool { return tp.inbound.afterDispatch(tp.scope.Ctx, func() {}) == nil }
	return g
}

// sendReport publishes one of the node's own reports.
func (g *topicGaps) sendReport(report []byte) error {
	g.checkLastError()
	if g.publishDenied.Load() {
		return nats.ErrPermissionViolation
	}
	return g.nc.Publish(g.subj.TopicReports(), report)
}

// checkLastError looks for a refusal of the reports. A borrowed connection lacks the node's error
// handler, so only its last error shows one.
func (g *topicGaps) checkLastError() {
	if err := g.nc.LastError(); errors.Is(err, nats.ErrPermissionViolation) {
		g.handleDenial(conn.Violation(err))
	}
}

// handleDenial warns once if the server refuses op on a subject of the reports, and ignores other
// subjects. A node that may not publish reports stops trying, because the server logs each attempt.
func (g *topicGaps) handleDenial(op, subject string) {
	var warned bool
	switch subject {
	case g.subj.TopicReports():
		g.reporter.Disable()
		warned = g.publishDenied.Swap(true)
	case g.subj.TopicReportsAll():
		warned = !g.scope.Has(subject) || g.subscribeDenied.Swap(true) // a tap returns its own error
	default:
		return
	}
	if warned {
		return
	}

	g.scope.Go(func() { // the caller may hold the locks of a publish, and a Logger may publish
		g.log.Warn("subscribers may not notice lost messages to topics; allow this subject, and restart the process",
			"pid", g.cfg.pid, "err", &PermissionError{Op: op, Subject: subject})
	})
}

// sayGoodbye ends the node's reports. unsent is the number of messages that stay in the offline
// buffer. A goodbye would hide their loss, so the subscribers then get none.
func (g *topicGaps) sayGoodbye(unsent int) {
	if unsent > 0 {
		g.reporter.Disable()
	}
	g.reporter.Close()
}

// listen subscribes to the reports for the node's first topic. Call it before subscribing to a
// topic, so that the server's confirmation covers both. After a nil error, call stopListening.
func (g *topicGaps) listen() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.listeners == 0 {
		sub, err := g.scope.Subscribe(g.subj.TopicReportsAll(), g.onReport)
		if err != nil {
			return err
		}
		g.reports = sub
	}
	g.listeners++

	if !g.watching {
		g.watching = g.scope.Go(func() { g.watcher.Run(g.scope.Ctx, g.reportMissed) })
	}
	return nil
}

// stopListening undoes listen, and unsubscribes after the node's last topic.
func (g *topicGaps) stopListening() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.listeners--
	if g.listeners == 0 {
		g.scope.Unsubscribe(g.reports)
		g.reports = nil
	}
}

// watch begins to look for gaps in a subscription that the server has confirmed. The caller must
// call stop before it ends that subscription.
func (g *topicGaps) watch(topic string, reader *gap.Reader) (stop func()) {
	g.checkLastError()
	return g.watcher.Watch(topic, reader)
}

// onReport handles a publisher's report. It waits only for goroutines that run no handlers.
func (g *topicGaps) onReport(m *nats.Msg) {
	from, validSender := g.subj.ParseTopicReports(m.Subject)
	report, ok := wire.ParseTopicReport(m.Data)
	switch {
	case !validSender || !ok || wire.MadeByServer(m.Header):
		g.inbound.drop(m)
	case !g.isOwn(PID(from), report.Nonce):
		g.watcher.Check(from, &report)
	}
}

// reportMissed reports an alarm of the watcher.
func (g *topicGaps) reportMissed(topics []string) {
	if g.inbound.stopped.Load() {
		return // the node has unsubscribed from its topics, because it is leaving
	}

	err := &MissedError{Topics: topics}
	g.events.Add(1)
	if g.cfg.onEvent != nil {
		g.cfg.onEvent(Event{Kind: Missed, Err: err})
	}
	g.log.Warn("this process may have missed messages to its topics", "pid", g.cfg.pid, "err", err)
}

// newQueueReader returns the gap.Reader for the subscription of a call of HandleTopic.
func (g *topicGaps) newQueueReader(sub *queueSub) *gap.Reader {
	return &gap.Reader{CatchUp: func() bool {
		// nats.go counts a message as delivered when its callback begins, and as pending until the
		// callback has returned. These calls fail only if the subscription has ended.
		pending, _, _ := sub.Pending()
		before, _ := sub.Delivered()
		err := g.poll(g.scope.Ctx, func() bool {
			left, _, err := sub.Pending()
			delivered, _ := sub.Delivered()
			return err != nil || left == 0 || delivered > before+int64(pending)
		})

		// In this order, because a subscription stops draining after it has become invalid.
		return err == nil && !sub.IsDraining() && sub.IsValid()
	}}
}

// countArrival tells the decoder's reader that a one-way message to a topic has arrived.
func (d *decoder) countArrival(org *origin, id uint64) {
	if d.topicReader != nil {
		d.topicReader.Add(&org.topicSource, id)
	}
}
