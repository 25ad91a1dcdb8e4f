package mail

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/base/pause"
)

// fetchBytes limits the bytes of one pull request, and those that wait for delivery.
const fetchBytes = 16 << 20

// maxPull limits the records of one pull request.
const maxPull = 4096

// A pull request expires after AckWait, within these limits. Until then the server also delivers to
// it if its process has vanished, and each such message is late by AckWait.
//
// The server sends a heartbeat every pullHeartbeat meanwhile.
// After two missed heartbeats, about the length of an election, the request is resent, because a new leader
// of the mailbox does not know it.
const (
	minPullExpiry = time.Second
	maxPullExpiry = 30 * time.Second
	pullHeartbeat = 2 * time.Second
)

// A puller fetches the records of a mailbox.
//
// The pull client of nats.go requests a fixed number of bytes. On a slow connection the server would then
// redeliver records that are still in transit, and lease renewals would queue behind them. A puller
// requests only as many bytes as the connection has recently carried in Env.MaxQueueDelay, and does not
// mistake a slow record for a missed heartbeat.
//
// Package consume has a pull loop too, but they share little more than the request's JSON. A puller keeps
// its durable consumer across reconnects and leader changes, and leaves lost deliveries to redelivery.
// That loop has no acknowledgements, so it must detect every gap and then replace its consumer.
type puller struct {
	r         *Receiver
	inbox     string // the reply subject of a request is inbox plus the request's number
	sub       *nats.Subscription
	msgs      chan *nats.Msg // holds all that is requested; if it overflows, the server redelivers
	changes   chan nats.Status
	idleTimer *time.Timer

	batch        int  // the limit for outstanding
	outstanding  int  // records that were requested and have not arrived
	bytes        int  // max_bytes of the next request
	bytesReached bool // a request has reached max_bytes; its records may still be in transit
	lastRequest  int  // the number of the latest request; the first has 1
	lastLost     int  // the requests up to this number count as lost with an earlier leader
	requestedAt  time.Time
	lastReceived time.Time
	idleTimeout  time.Duration // the request may be lost if nothing arrives for this long
}

// newPuller returns a puller, which the caller must close.
func (r *Receiver) newPuller() (*puller, error) {
	p := &puller{r: r, batch: min(r.Box.InFlight, cmp.Or(r.cons.CachedInfo().Config.MaxRequestBatch, maxPull), maxPull)}
	p.msgs = make(chan *nats.Msg, 2*p.batch+64)
	p.inbox = r.sender.nc.NewInbox() + "."
	var err error
	p.sub, err = r.sender.nc.ChanSubscribe(p.inbox+"*", p.msgs)
	if err != nil {
		return nil, err
	}
	p.changes, p.idleTimer = r.sender.nc.StatusChanged(nats.CONNECTED, nats.CLOSED), time.NewTimer(maxPullExpiry)
	return p, nil
}

// close stops pulling, and delivers what has been fetched. It waits at most a second, because the
// connection may be down.
func (p *puller) close() {
	p.r.sender.nc.RemoveStatusListener(p.changes)
	closed := p.sub.StatusChanged(nats.SubscriptionClosed)
	p.idleTimer.Reset(time.Second)
	defer p.idleTimer.Stop()
	for draining := p.sub.Drain() == nil; draining || len(p.msgs) > 0; {
		select {
		case m := <-p.msgs:
			if !isStatus(m) && p.r.Store.server.hasPassed() {
				p.r.receiveRecord(m)
			}
		case <-closed:
			draining, closed = false, nil
		case <-p.idleTimer.C:
			draining = false
		}
	}
}

func isStatus(m *nats.Msg) bool { return m.Reply == "" && m.Header.Get("Status") != "" }

// request sends a pull request for n more records, which expires after wait.
func (p *puller) request(n int, wait time.Duration) {
	if p.bytesReached {
		p.adaptBytes()
	}
	nc, cfg := p.r.sender.nc, &p.r.cons.CachedInfo().Config
	p.bytes = max(min(p.bytes, fetchBytes), int(nc.MaxPayload())+64<<10) // the server counts the subjects, too
	p.bytes, wait = min(p.bytes, cmp.Or(cfg.MaxRequestMaxBytes, p.bytes)), min(wait, cmp.Or(cfg.MaxRequestExpires, wait))
	heartbeat := min(pullHeartbeat, wait/2)

	p.outstanding += n
	p.requestedAt = time.Now()
	p.lastReceived = time.Now()
	p.idleTimeout = 2 * heartbeat
	p.idleTimer.Reset(p.idleTimeout)

	// The replicas know a waiting request by its reply subject. If two shared one, the end of the
	// first would make them forget the second, and a new leader would not report it as lost.
	p.lastRequest++
	reply := p.inbox + strconv.Itoa(p.lastRequest)

	body := fmt.Appendf(nil, `{"batch":%d,"max_bytes":%d,"expires":%d,"idle_heartbeat":%d}`, n, p.bytes, wait, heartbeat)
	subject := p.r.Store.apiPrefix + "CONSUMER.MSG.NEXT." + p.r.Store.mailName() + "." + p.r.Box.Name()
	if p.r.Store.server.maySend() { // otherwise next sees the reconnect
		_ = nc.PublishRequest(subject, reply, body) // next detects a lost request
	}
}

// adaptBytes sets p.bytes to what the connection carries in Env.MaxQueueDelay, judging by the time
// that the records of the last request took.
func (p *puller) adaptBytes() {
	took := max(time.Since(p.requestedAt), 1)
	p.bytes = int(min(float64(p.bytes)*float64(p.r.MaxQueueDelay)/float64(took), fetchBytes))
	p.bytesReached = false
}

// next returns the next record. It returns nil after any other event, which may have reduced p.outstanding.
// After an error, the caller must reopen the mailbox.
func (p *puller) next(ctx context.Context) (*nats.Msg, error) {
	select {
	case m := <-p.msgs:
		p.lastReceived = time.Now()
		if isStatus(m) {
			return nil, p.handleStatus(m)
		}
		p.outstanding = max(p.outstanding-1, 0)
		if p.r.Store.server.hasPassed() || p.awaitOwnServer(ctx) {
			return m, nil
		}
	case <-p.idleTimer.C:
		if time.Since(p.lastReceived) >= p.idleTimeout && p.confirmIdle(ctx) {
			p.outstanding = 0
		}
		p.idleTimer.Reset(max(p.idleTimeout-time.Since(p.lastReceived), p.idleTimeout/4))
	case now := <-p.changes:
		if now == nats.CLOSED {
			return nil, nats.ErrConnectionClosed
		}
		p.awaitOwnServer(ctx)
		p.outstanding, p.bytes = 0, 0
	case <-ctx.Done():
	}
	return nil, context.Cause(ctx)
}

// awaitOwnServer waits until the server has passed the serverCheck, ctx ends, or the connection
// closes. It reports whether the connection on which it began has passed. If only a later one has,
// it discards what has arrived, which may be from an unrelated server. It must not do so otherwise,
// because a redelivery comes late, out of order, and costs an attempt.
func (p *puller) awaitOwnServer(ctx context.Context) (isSame bool) {
	server, nc := p.r.Store.server, p.r.sender.nc
	if server.maySend() {
		return true
	}

	first := nc.Stats().Reconnects
	isOpen := func(error) bool { return !nc.IsClosed() }
	if pause.Retry(ctx, isOpen, func() error { return server.verify(ctx) }) != nil {
		return false
	}
	if server.lastPassed() == first {
		return true
	}

	for len(p.msgs) > 0 {
		<-p.msgs
	}
	p.outstanding = 0
	return false
}

// confirmIdle reports whether the server is reachable and has sent nothing. Its reply to a ping arrives
// after all records in transit.
func (p *puller) confirmIdle(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, p.r.sender.timeoutFor(p.bytes))
	defer cancel()
	nc := p.r.sender.nc
	return len(p.msgs) == 0 && nc.IsConnected() && nc.FlushWithContext(ctx) == nil && len(p.msgs) == 0
}

// handleStatus handles a status message of the server.
func (p *puller) handleStatus(m *nats.Msg) error {
	code, text := m.Header.Get("Status"), m.Header.Get("Description")
	switch {
	case strings.EqualFold(text, "Leadership Change"):
		p.handleLeaderChange(m.Subject)
	case strings.EqualFold(text, "Server Shutdown"): // the request is resent after the reconnect, or after idleTimeout
		return nil
	case strings.Contains(text, "Exceeds MaxBytes"):
		p.bytesReached = true
	case code == "503":
		return nats.ErrNoResponders
	case code != "100" && code != "408" && !strings.EqualFold(text, "Batch Completed"):
		return fmt.Errorf("the server says %s %s", code, text) // the mailbox was deleted, or has a new limit
	}
	unsent, _ := strconv.Atoi(m.Header.Get("Nats-Pending-Messages"))
	p.outstanding = max(p.outstanding-unsent, 0)
	return nil
}

// handleLeaderChange gives up on all requests, because a new leader has reported the one with this
// reply subject as lost. It reports each waiting request, and only the first report counts.
// Otherwise each would cause a new request, and every handover would multiply them.
//
// The old leader also drops the deliveries and acknowledgements that await a quorum. If those fill
// MaxAckPending, no request gets a record until AckWait has passed.
func (p *puller) handleLeaderChange(reply string) {
	number, _ := strconv.Atoi(strings.TrimPrefix(reply, p.inbox))
	if number > p.lastLost {
		p.lastLost = p.lastRequest
		p.outstanding = 0
	}
}

// isRequestDue reports whether serve must request more records.
func (p *puller) isRequestDue() bool {
	if p.bytesReached {
		// A replicated mailbox holds its records back for a quorum. Before nats-server 2.14.11 and
		// 2.15.4, the status that ends a request can overtake them. Only their arrival shows the
		// connection's rate.
		return p.outstanding == 0
	}
	return p.outstanding <= p.batch/2
}

// serve delivers records until ctx ends or the mailbox is lost.
func (p *puller) serve(ctx context.Context) error {
	expiry := min(max(p.r.cons.CachedInfo().Config.AckWait, minPullExpiry), maxPullExpiry)
	for {
		if p.isRequestDue() {
			p.request(p.batch-p.outstanding, expiry)
		}
		m, err := p.next(ctx)
		if m != nil {
			p.r.receiveRecord(m)
		}
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
	}
}

// fetchOne returns one record, or nil if the server has none within a second.
func (p *puller) fetchOne(ctx context.Context) (m *nats.Msg, err error) {
	for p.request(1, time.Second); m == nil && err == nil && p.outstanding > 0; {
		m, err = p.next(ctx)
	}
	return m, err
}
