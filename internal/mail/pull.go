package mail

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
)

// fetchBytes bounds the bytes that are fetched at once, and those that wait to be handed out.
const fetchBytes = 16 << 20

// maxPull bounds the records that are fetched at once.
const maxPull = 4096

// A request for records waits in the server for pullTime. Meanwhile the server says every pullHeartbeat that it has
// none. After twice as long without a word, the request is sent again, because a new leader of the mailbox does not
// know it. An election takes as long.
const (
	pullExpiry    = 30 * time.Second
	pullHeartbeat = 2 * time.Second
)

// A puller asks the server for the records of a mailbox.
//
// The client of nats.go asks for a fixed number of bytes. On a narrow link the server would deliver records again that
// are still on their way, and the renewals of the lease would wait behind them. A puller asks for as many bytes as the
// connection has lately carried in Home.Backlog, and takes no slow record for silence.
type puller struct {
	r         *Receiver
	sub       *nats.Subscription
	msgs      chan *nats.Msg // has room for all that is asked for; if it is full, the server delivers again
	changes   chan nats.Status
	idleTimer *time.Timer

	batch        int // the most records that may be asked for
	outstanding  int // how many are asked for, and have not come
	bytes        int // the most that one request asks for
	requestedAt  time.Time
	lastReceived time.Time
	idleTimeout  time.Duration // after so long without a word, the request may be lost
}

// newPuller returns a puller, which the caller must close.
func (r *Receiver) newPuller() (*puller, error) {
	p := &puller{r: r, batch: min(r.Box.InFlight, cmp.Or(r.cons.CachedInfo().Config.MaxRequestBatch, maxPull), maxPull)}
	p.msgs = make(chan *nats.Msg, 2*p.batch+64)
	var err error
	if p.sub, err = r.sender.nc.ChanSubscribe(r.sender.nc.NewInbox(), p.msgs); err != nil {
		return nil, err
	}
	p.changes, p.idleTimer = r.sender.nc.StatusChanged(nats.CONNECTED, nats.CLOSED), time.NewTimer(pullExpiry)
	return p, nil
}

// close ends the requests, and delivers what was fetched. It waits for a second at most: the connection may be down.
func (p *puller) close() {
	p.r.sender.nc.RemoveStatusListener(p.changes)
	closed := p.sub.StatusChanged(nats.SubscriptionClosed)
	p.idleTimer.Reset(time.Second)
	defer p.idleTimer.Stop()
	for draining := p.sub.Drain() == nil; draining || len(p.msgs) > 0; {
		select {
		case m := <-p.msgs:
			if !isStatus(m) {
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

// request asks for n more records. The request waits in the server for so long.
func (p *puller) request(n int, wait time.Duration) {
	nc, cfg := p.r.sender.nc, &p.r.cons.CachedInfo().Config
	p.bytes = max(min(p.bytes, fetchBytes), int(nc.MaxPayload())+64<<10) // the server counts the subjects, too
	p.bytes, wait = min(p.bytes, cmp.Or(cfg.MaxRequestMaxBytes, p.bytes)), min(wait, cmp.Or(cfg.MaxRequestExpires, wait))
	heartbeat := min(pullHeartbeat, wait/2)
	p.outstanding, p.requestedAt, p.lastReceived, p.idleTimeout = p.outstanding+n, time.Now(), time.Now(), 2*heartbeat
	p.idleTimer.Reset(p.idleTimeout)
	body := fmt.Appendf(nil, `{"batch":%d,"max_bytes":%d,"expires":%d,"idle_heartbeat":%d}`, n, p.bytes, wait, heartbeat)
	subject := p.r.Store.api + "CONSUMER.MSG.NEXT." + p.r.Store.mailName() + "." + p.r.Box.Name()
	_ = nc.PublishRequest(subject, p.sub.Subject, body) // next notices that it is lost
}

// next returns the next record. It returns nil if something else has happened, and then p.open may have fallen. After
// an error the mailbox must be opened again.
func (p *puller) next(ctx context.Context) (*nats.Msg, error) {
	select {
	case m := <-p.msgs:
		if p.lastReceived = time.Now(); isStatus(m) {
			return nil, p.handleStatus(m.Header)
		}
		p.outstanding = max(p.outstanding-1, 0)
		return m, nil
	case <-p.idleTimer.C:
		if time.Since(p.lastReceived) >= p.idleTimeout && p.confirmIdle(ctx) {
			p.outstanding = 0
		}
		p.idleTimer.Reset(max(p.idleTimeout-time.Since(p.lastReceived), p.idleTimeout/4))
	case now := <-p.changes:
		if now == nats.CLOSED {
			return nil, nats.ErrConnectionClosed
		}
		p.outstanding, p.bytes = 0, 0
	case <-ctx.Done():
	}
	return nil, context.Cause(ctx)
}

// confirmIdle reports whether the server is there and has sent nothing. Its answer to a ping comes after all records
// that are on their way.
func (p *puller) confirmIdle(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, p.r.sender.timeoutFor(p.bytes))
	defer cancel()
	nc := p.r.sender.nc
	return len(p.msgs) == 0 && nc.IsConnected() && nc.FlushWithContext(ctx) == nil && len(p.msgs) == 0
}

// handleStatus handles what the server says instead of a record.
func (p *puller) handleStatus(h nats.Header) error {
	code, text := h.Get("Status"), h.Get("Description")
	switch {
	case strings.EqualFold(text, "Leadership Change"):
		p.outstanding = 0
	case strings.EqualFold(text, "Server Shutdown"): // the request is sent again on the next connection, or after a silence
		return nil
	case strings.Contains(text, "Exceeds MaxBytes"):
		p.bytes = int(min(float64(p.bytes)*float64(p.r.MaxQueueDelay)/float64(max(time.Since(p.requestedAt), 1)), fetchBytes))
	case code == "503":
		return nats.ErrNoResponders
	case code != "100" && code != "408" && !strings.EqualFold(text, "Batch Completed"):
		return fmt.Errorf("the server says %s %s", code, text) // the mailbox is gone, or has got a limit
	}
	unsent, _ := strconv.Atoi(h.Get("Nats-Pending-Messages"))
	p.outstanding = max(p.outstanding-unsent, 0)
	return nil
}

// serve delivers records until ctx ends or the mailbox is lost.
func (p *puller) serve(ctx context.Context) error {
	for {
		if p.outstanding <= p.batch/2 {
			p.request(p.batch-p.outstanding, pullExpiry)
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

// fetchOne returns one record, or nil if the server has none for a second.
func (p *puller) fetchOne(ctx context.Context) (m *nats.Msg, err error) {
	for p.request(1, time.Second); m == nil && err == nil && p.outstanding > 0; {
		m, err = p.next(ctx)
	}
	return m, err
}
