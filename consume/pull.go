package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/wire"
)

const (
	// pullMessages and pullBytes limit what one request asks the server for.
	pullMessages = 4000
	pullBytes    = 8 << 20
	// heartbeat is how often the server says that a consumer is alive. On a cluster, the first request of a consumer
	// can get lost.
	heartbeat = 500 * time.Millisecond
	// forget is how long the server keeps a consumer whose process has gone.
	forget = time.Minute
)

// These are reasons to begin anew with another consumer.
var (
	errGap     = errors.New("messages got lost on the way")
	errOffline = errors.New("the connection broke")
	errSilent  = errors.New("the server sends nothing")
)

// JetStream's codes for settings of a consumer that the stream or the account does not allow.
const (
	codeInactive = 10153 // InactiveThreshold is too long
	codeNoLimits = 10120 // the account has no tier for that many copies
)

// A tap is a JetStream consumer that delivers the stream in order, once.
type tap struct {
	source
	info    *jetstream.ConsumerInfo
	release func() // frees the consumer's name
	batch   int    // how many messages to request at a time
	finite  bool   // the consumer is known to have a message, so pull fails if a request expires without one
}

// open makes a consumer that reads the stream from cfg.OptStartSeq or cfg.OptStartTime. The caller must close it. A counter
// may belong to a process that does not hold its PID.
func (s source) open(ctx context.Context, cfg jetstream.ConsumerConfig, counter bool) (*tap, error) {
	names := wire.ConsumersOf(s.node.Cluster(), s.node.Env(), string(s.node.PID()))
	cfg.AckPolicy, cfg.DeliverPolicy = jetstream.AckNonePolicy, jetstream.DeliverByStartSequencePolicy
	if cfg.OptStartTime != nil {
		cfg.DeliverPolicy = jetstream.DeliverByStartTimePolicy
	}
	cfg.InactiveThreshold, cfg.MemoryStorage, cfg.Replicas = cmp.Or(cfg.InactiveThreshold, forget), true, 1
	cfg.Description = fmt.Sprintf("natsfabric: %s %s (%s)", s.node.PID(), cfg.Description, nuid.Next()) // no existing consumer passes for this one
	for n := 0; ; n++ {
		if cfg.Name = names.Reader(n); counter {
			cfg.Name = names.Counter(n)
		}
		release, ok := inside.Host(s.node).Session.Reserve(s.name + "." + cfg.Name)
		if !ok {
			continue
		}
		info, err := s.create(ctx, cfg)
		if errors.Is(err, jetstream.ErrConsumerExists) && !counter { // an earlier process of this PID has left it
			s.remove(ctx, cfg.Name, askFor)
			info, err = s.create(ctx, cfg)
		}
		if err == nil {
			return &tap{source: s, info: info, release: release, batch: pullMessages}, nil
		}
		if release(); !counter || !errors.Is(err, jetstream.ErrConsumerExists) {
			return nil, s.explain(err)
		}
	}
}

// create makes a consumer. It gives up settings that the stream or the account does not allow.
func (s source) create(ctx context.Context, cfg jetstream.ConsumerConfig) (*jetstream.ConsumerInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, askFor)
	defer cancel()
	for {
		cons, err := s.js.CreateConsumer(ctx, s.name, cfg)
		switch e, ok := errors.AsType[*jetstream.APIError](err); {
		case err == nil:
			return cons.CachedInfo(), nil
		case ok && e.ErrorCode == codeInactive && cfg.InactiveThreshold != 0:
			cfg.InactiveThreshold = 0 // as long as the stream allows
		case ok && e.ErrorCode == codeNoLimits && cfg.Replicas != 0:
			cfg.Replicas, cfg.Durable = 0, cfg.Name // a durable consumer has as many as the stream, and is forgotten all the same
		default:
			return nil, err
		}
	}
}

// remove deletes a consumer, even if ctx has ended. If that fails, the server deletes it after a while.
func (s source) remove(ctx context.Context, name string, within time.Duration) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), within)
	defer cancel()
	_ = s.js.DeleteConsumer(ctx, s.name, name)
}

func (t *tap) close(ctx context.Context) {
	t.remove(ctx, t.info.Name, heartbeat)
	t.release()
}

// pull calls f with each message, and with how many the server has after it. It returns nil when f returns false.
//
// The client of nats.go asks again whenever heartbeats are missing. On a narrow link they are missing because messages are
// on their way, and further requests would only overfill it.
func (t *tap) pull(ctx context.Context, keyToken int, f func(m *Message, left uint64) bool) error {
	nc := t.js.Conn()
	changes := nc.StatusChanged(nats.RECONNECTING, nats.CLOSED)
	defer nc.RemoveStatusListener(changes)
	msgs := make(chan *nats.Msg, 2*t.batch+16) // if it is full, nats.go drops messages, and pull returns errGap
	sub, err := nc.ChanSubscribe(nc.NewInbox(), msgs)
	if err != nil {
		return err
	}
	defer sub.Unsubscribe()
	look := time.NewTicker(2 * heartbeat)
	defer look.Stop()
	d := newDemand(min(t.batch, cmp.Or(t.info.Config.MaxRequestBatch, t.batch)), int(nc.MaxPayload()))
	expiredAt := uint64(1) // the value of next when a request last expired
	for next, heard := uint64(1), false; err == nil && ctx.Err() == nil; {
		if request := d.request(); request != nil {
			if err := nc.PublishRequest(t.api("CONSUMER.MSG.NEXT")+"."+t.info.Name, sub.Subject, request); err != nil {
				return err
			}
		}
		var m *nats.Msg
		if len(msgs) > 0 { // this costs much less than the select
			m = <-msgs
		} else {
			select {
			case m = <-msgs:
			case <-look.C:
				if !heard && len(msgs) == 0 {
					if err = t.drain(ctx); err == nil && len(msgs) == 0 {
						err = t.explain(errSilent)
					}
				}
				heard = false
			case <-changes:
				err = errOffline
			case <-ctx.Done():
			}
		}
		if m == nil {
			continue
		}
		if heard = true; m.Reply == "" {
			err = d.status(m.Header)
			if t.finite && m.Header.Get("Status") == "408" {
				if next == expiredAt { // its last messages were deleted in the meantime
					return errSilent
				}
				expiredAt = next
			}
			continue
		}
		at := parseDelivery(m.Reply)
		if at.number != next {
			return errGap
		}
		if next, d.open = next+1, d.open-1; !f(newMessage(m, at, keyToken), at.left) {
			return nil
		}
	}
	return cmp.Or(context.Cause(ctx), err)
}

// A delivery is what the server says about a message in its reply subject.
type delivery struct {
	seq    uint64 // in the stream
	number uint64 // among the consumer's messages
	nanos  uint64 // when the stream stored it
	left   uint64 // how many messages the consumer has after it
}

// parseDelivery reads $JS.ACK[.domain.account].stream.consumer.attempt.seq.number.nanos.left, which may have further tokens
// if it has a domain. For another subject, it returns zero. Msg.Metadata of nats.go takes several times as long.
func parseDelivery(reply string) delivery {
	dots := strings.Count(reply, ".")
	for ; dots > 10; dots-- {
		reply = reply[:strings.LastIndexByte(reply, '.')]
	}
	if dots != 8 && dots != 10 {
		return delivery{}
	}
	end := len(reply) - 1
	previous := func() (n uint64) {
		for unit := uint64(1); reply[end] != '.'; end, unit = end-1, 10*unit {
			n += unit * uint64(reply[end]-'0')
		}
		end--
		return n
	}
	return delivery{left: previous(), nanos: previous(), number: previous(), seq: previous()}
}

// A demand decides when to ask the server for messages, and for how many.
type demand struct {
	batch int // the most messages that may be asked for
	open  int // how many are asked for, and have not come
	// window limits the bytes of one request. It begins at least, and grows while the link carries it in a second.
	window, least int
	asked         time.Time
}

func newDemand(batch, maxPayload int) *demand {
	least := maxPayload + 64<<10 // the server counts the subjects, too
	return &demand{batch: batch, window: least, least: least}
}

// request returns the request to send now, or nil.
func (d *demand) request() []byte {
	if d.open > d.batch/2 {
		return nil
	}
	n := d.batch - max(d.open, 0)
	d.open, d.asked = d.batch, time.Now()
	return fmt.Appendf(nil, `{"batch":%d,"max_bytes":%d,"expires":%d,"idle_heartbeat":%d}`, n, d.window, 10*heartbeat, heartbeat)
}

// status takes what the server says instead of a message. It returns an error if the consumer is of no more use.
func (d *demand) status(h nats.Header) error {
	code, text := h.Get("Status"), h.Get("Description")
	switch full := strings.Contains(text, "Exceeds MaxBytes"); {
	case full && time.Since(d.asked) < time.Second:
		d.window = max(min(2*d.window, pullBytes), 2*d.least)
	case full:
		d.window = max(d.window/2, d.least)
	case code != "100" && code != "408" && text != "Batch Completed":
		return fmt.Errorf("the server says %s %s", code, text)
	}
	unsent, _ := strconv.Atoi(h.Get("Nats-Pending-Messages"))
	d.open -= unsent
	return nil
}

// headers calls f with the messages after pos, without their data, until f returns false or the stream ends.
func (s source) headers(ctx context.Context, pos uint64, keyToken int, counter bool, f func(m *Message, left uint64) bool) error {
	t, err := s.openFinite(ctx, jetstream.ConsumerConfig{OptStartSeq: pos + 1, HeadersOnly: true}, counter)
	if err != nil {
		return err
	}
	defer t.close(ctx)
	return t.pullPending(ctx, keyToken, f)
}

// openFinite is open for a consumer that does not wait for new messages.
func (s source) openFinite(ctx context.Context, cfg jetstream.ConsumerConfig, counter bool) (*tap, error) {
	cfg.Description, cfg.InactiveThreshold = "looks for messages", 2*askFor
	return s.open(ctx, cfg, counter)
}

// pullPending is like pull, but also returns when the consumer has no more messages.
func (t *tap) pullPending(ctx context.Context, keyToken int, f func(m *Message, left uint64) bool) error {
	if t.info.NumPending == 0 {
		return nil
	}
	t.finite = true
	return t.pull(ctx, keyToken, func(m *Message, left uint64) bool { return f(m, left) && left > 0 })
}
