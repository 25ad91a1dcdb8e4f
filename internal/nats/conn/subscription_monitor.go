package conn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/base/wake"
	"github.com/natsfabric/natsfabric/internal/errdefs"
)

// A Need says how much a node depends on a subscription.
type Need uint8

const (
	Unneeded Need = iota // the node has no such subscription
	Optional             // it is restored, but its loss is not reported
	Needed               // the node is not ready without it
	Vital                // the node cannot do the work that it holds
)

// A Loss describes the most important subscription that a connection lacks. Err is nil if it lacks
// none that the node needs.
type Loss struct {
	Err   error
	Vital bool
}

// MonitorConfig configures a [SubscriptionMonitor].
type MonitorConfig struct {
	Vital  []string                  // the subjects of the vital subscriptions
	NeedOf func(subject string) Need // classifies all other subjects
	Report func(Loss)                // gets the result of each check
}

const (
	// Probes back off, because each refusal adds a line to the server's log. For the same reason, a
	// check probes only some of the subscriptions.
	minProbeDelay     = 100 * time.Millisecond
	maxProbeDelay     = 5 * time.Second
	maxProbesPerCheck = 8
	// probeTimeout can be long, because a broken connection ends a probe anyway.
	probeTimeout = 15 * time.Second
	// errorHandlerDelay is how long nats.go gets to pass an error to its handler after a flush.
	errorHandlerDelay = 50 * time.Millisecond
	// lastErrorPollInterval applies to a borrowed connection, which lacks our error handler.
	lastErrorPollInterval = time.Second
)

// A SubscriptionMonitor restores the subscriptions that the server has dropped or refused, because
// a permission or a limit was narrowed.
//
// nats.go repeats subscriptions only on a new connection, and nothing else can renew the one for
// its replies. A reconnect interrupts requests, so the monitor probes with temporary subscriptions,
// and reconnects only when the server accepts one again. It never reconnects a borrowed connection,
// and reports the loss until the owner does.
type SubscriptionMonitor struct {
	conn    *Conn
	cfg     MonitorConfig
	newLoss wake.Signal

	mu   sync.Mutex
	lost map[subscription]uint64 // for each, the number of reconnects before it was refused

	// Only the goroutine of Run uses these fields.
	overLimit     bool  // the subscriptions exceeded the server's limit at the last reconnect
	polledErr     error // the last error of a borrowed connection that was examined
	forced        int   // reconnects that were forced since nothing was lost
	nextReconnect time.Time
}

// A subscription is what the server's permissions allow or deny.
type subscription struct{ subject, queue string }

// MonitorSubscriptions starts to record lost subscriptions. The caller must run the monitor.
func (c *Conn) MonitorSubscriptions(cfg MonitorConfig) *SubscriptionMonitor {
	m := &SubscriptionMonitor{conn: c, cfg: cfg, newLoss: wake.NewSignal(), lost: map[subscription]uint64{}}
	c.monitor.Store(m)
	m.polledErr = c.NC.LastError()
	if c.Owned {
		m.recordRefusal(m.polledErr)
	}
	return m
}

// ReplySubject returns the subject on which nats.go receives the replies to all requests.
func (c *Conn) ReplySubject() string {
	inbox := c.NC.NewRespInbox()
	return inbox[:strings.LastIndexByte(inbox, '.')] + ".*"
}

// Run monitors the connection until it is closed or ctx ends.
func (m *SubscriptionMonitor) Run(ctx context.Context) {
	nc := m.conn.NC
	changes := nc.StatusChanged(nats.CONNECTED, nats.CLOSED)
	defer nc.RemoveStatusListener(changes)
	if nc.IsClosed() {
		return
	}

	var poll, retry <-chan time.Time
	if !m.conn.Owned {
		poll = time.Tick(lastErrorPollInterval)
	}
	for attempt := 0; ; {
		select {
		case <-ctx.Done():
			return
		case <-poll:
			m.pollLastError(ctx)
			continue
		case status := <-changes:
			if status != nats.CONNECTED {
				return
			}
			m.checkLimit(ctx)
		case <-m.newLoss:
			attempt = 0
		case <-retry:
			attempt++
		}

		retry = nil
		if complete := m.check(ctx); !complete {
			retry = time.After(pause.AddJitter(pause.Exponential(minProbeDelay, maxProbeDelay, attempt)))
		}
	}
}

func (m *SubscriptionMonitor) needOf(sub subscription) Need {
	if slices.Contains(m.cfg.Vital, sub.subject) {
		return Vital
	}
	return m.cfg.NeedOf(sub.subject)
}

// recordRefusal records a loss if err says that the server refused one of the node's subscriptions.
func (m *SubscriptionMonitor) recordRefusal(err error) {
	if !errors.Is(err, nats.ErrPermissionViolation) {
		return
	}
	sub := subscription{quotedAfter(err.Error(), "Subscription to "), quotedAfter(err.Error(), "using queue ")}
	if sub.subject != "" && m.needOf(sub) != Unneeded {
		m.recordLoss(sub)
	}
}

func (m *SubscriptionMonitor) recordLoss(sub subscription) {
	reconnects := m.conn.NC.Stats().Reconnects

	m.mu.Lock()
	defer m.mu.Unlock()
	if _, known := m.lost[sub]; !known {
		m.newLoss.Set()
	}
	m.lost[sub] = reconnects
}

// pollLastError looks for losses on a borrowed connection. Its last error hides all earlier ones,
// so after any violation the vital subscriptions are probed.
func (m *SubscriptionMonitor) pollLastError(ctx context.Context) {
	err := m.conn.NC.LastError()
	if errors.Is(err, m.polledErr) || !errors.Is(err, nats.ErrPermissionViolation) {
		return
	}
	m.polledErr = err
	m.recordRefusal(err)
	if m.worstLoss(m.stillLost()).Vital {
		return
	}

	for _, subject := range m.cfg.Vital {
		if sub := (subscription{subject: subject}); errors.Is(m.probe(ctx, sub), nats.ErrPermissionViolation) {
			m.recordLoss(sub)
			return
		}
	}
}

// checkLimit finds out whether the subscriptions that nats.go has repeated after a reconnect exceed
// the server's limit. No other time needs a check, because the server closes the connections that
// exceed a lowered limit.
func (m *SubscriptionMonitor) checkLimit(ctx context.Context) {
	began := time.Now()
	if m.flush(ctx) == nil {
		m.overLimit = m.conn.hitSubLimitSince(began)
	}
}

// check reports what is lost, and reconnects if that may restore something. It returns true if
// nothing is lost.
func (m *SubscriptionMonitor) check(ctx context.Context) (complete bool) {
	m.mu.Lock()
	refusals := len(m.lost)
	m.mu.Unlock()

	// The server's other refusals arrive meanwhile. A call such as JoinTopic also has the time to
	// return its refusal and unsubscribe, which is no loss.
	if refusals > 0 && (m.flush(ctx) != nil || pause.For(ctx, errorHandlerDelay) != nil) {
		return false
	}
	lost := m.stillLost()
	m.cfg.Report(m.worstLoss(lost))
	if len(lost) == 0 && !m.overLimit {
		m.forced = 0
		return true
	}

	if !m.mayReconnect() || time.Now().Before(m.nextReconnect) {
		return false
	}
	// The server names neither its limit nor what exceeds it, so only a reconnect can test that.
	accepted := func(sub subscription) bool { return m.probe(ctx, sub) == nil }
	if m.overLimit || slices.ContainsFunc(lost[:min(len(lost), maxProbesPerCheck)], accepted) {
		m.reconnect()
	}
	return false
}

func (m *SubscriptionMonitor) mayReconnect() bool {
	return m.conn.Owned && m.conn.NC.Opts.AllowReconnect
}

// reconnect forces a reconnect, and delays the next one.
func (m *SubscriptionMonitor) reconnect() {
	if !m.conn.NC.IsConnected() {
		return
	}
	m.forced++
	m.nextReconnect = time.Now().Add(refusalBackoff(reconnectWait, m.forced))
	m.conn.Reconnect()
}

// stillLost forgets the subscriptions that have ended or were repeated by a reconnect. It returns
// the others by falling need, and otherwise in the map's random order, so that each gets probed.
func (m *SubscriptionMonitor) stillLost() []subscription {
	m.mu.Lock()
	recorded := maps.Clone(m.lost) // NeedOf takes other locks
	m.mu.Unlock()
	if len(recorded) == 0 {
		return nil
	}

	reconnects := m.conn.NC.Stats().Reconnects
	needs := map[subscription]Need{}
	for sub, at := range recorded {
		if need := m.needOf(sub); need != Unneeded && at == reconnects {
			needs[sub] = need
		} else {
			m.forget(sub, at)
		}
	}
	return slices.SortedFunc(maps.Keys(needs), func(a, b subscription) int { return cmp.Compare(needs[b], needs[a]) })
}

// forget removes a loss, unless the server has refused sub again on a later connection.
func (m *SubscriptionMonitor) forget(sub subscription, reconnects uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.lost[sub] == reconnects {
		delete(m.lost, sub)
	}
}

// worstLoss describes a result of stillLost.
func (m *SubscriptionMonitor) worstLoss(lost []subscription) (loss Loss) {
	switch {
	case m.overLimit && m.conn.Owned: // any subscription may be missing
		loss = Loss{ErrSubscriptions, true}
	case len(lost) > 0 && m.needOf(lost[0]) >= Needed:
		denied := &errdefs.PermissionError{Op: "subscribe", Subject: withAnyNonce(lost[0].subject)}
		loss = Loss{denied, m.needOf(lost[0]) == Vital}
	case m.overLimit: // the refused subscription may be the program's own
		loss = Loss{ErrSubscriptions, false}
	default:
		return Loss{}
	}

	if !m.mayReconnect() {
		loss.Err = fmt.Errorf("%w; once the server allows it, restart the process or reconnect Config.Conn", loss.Err)
	}
	return loss
}

// probe returns nil if the server's permissions allow sub now, and nats.ErrPermissionViolation if
// they do not.
func (m *SubscriptionMonitor) probe(ctx context.Context, sub subscription) error {
	// In a queue group, the probe would take a request from another replica. So it names a sender
	// that does not exist.
	if prefix, ok := strings.CutSuffix(sub.subject, "*"); ok && sub.queue != "" {
		sub.subject = prefix + nuid.Next()
	}

	began := time.Now()
	temporary, err := m.conn.NC.QueueSubscribe(sub.subject, sub.queue, func(*nats.Msg) {})
	if err != nil {
		return err
	}
	_ = temporary.Unsubscribe() // fails on a closed connection only, as the flush then does
	if err := m.flush(ctx); err != nil {
		return err
	}

	// If another error has replaced the connection's last one, only the handler sees the refusal.
	if !m.conn.deniedSince(sub.subject, began) {
		pause.For(ctx, errorHandlerDelay)
	}
	if m.conn.deniedSince(sub.subject, began) {
		return nats.ErrPermissionViolation
	}
	return ctx.Err()
}

// flush waits for the server's replies to everything that was sent.
func (m *SubscriptionMonitor) flush(ctx context.Context) error {
	if err := Online(m.conn.NC); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	return Flush(ctx, m.conn.NC)
}
