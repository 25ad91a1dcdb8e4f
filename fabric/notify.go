package fabric

import (
	"encoding/binary"
	"errors"
	"slices"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/publish"
	"github.com/natsfabric/natsfabric/internal/wake"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// awaitingAccept returns the messages whose senders wait until the inbox has accepted them.
func (b *batch) awaitingAccept() (awaiting []Message) {
	for i := range b.n {
		if rs := b.at(i).replyState(); rs != nil && rs.kind == wire.KindAccept {
			awaiting = append(awaiting, *b.at(i))
		}
	}
	return awaiting
}

// notifySenders queues notices to the senders of messages. The senders of refused learn that their messages
// were refused. If the inbox drops what does not fit (onFull), only senders that await an answer, or whose
// message is too large for the inbox, learn it. The senders of asked learn that their messages were
// accepted, unless those were refused.
func (in *inbound) notifySenders(awaiting, refused []Message) {
	for i := range refused {
		m := &refused[i]
		m.releaseLink()
		if rs := m.replyState(); rs != nil {
			rs.refused.Store(true)
		}
		code := ""
		if m.size() > in.inbox.maxBytes {
			code = wire.CodeTooLarge
		}
		if in.inbox.onFull > Reject && m.replyState() == nil && code == "" {
			continue
		}
		in.notices.add(notice{m: *m, refused: true, code: code})
	}
	for _, m := range awaiting {
		if !m.replyState().refused.Load() {
			in.notices.add(notice{m: m})
		}
	}
}

// A notice is something that the sender of a message is to be told.
type notice struct {
	m       Message
	refused bool // false: the message was accepted
	// code says why it was refused. If it is empty, the inbox was full.
	code string
	// asks, if not nil, is the tag of a question for the state of this node. The notice is then the
	// answer, and m has only the sender.
	vitalsRequest *wire.Tag
}

// noticeSender is the queue of the goroutine that sends notices. The dispatcher does not send them
// itself, because publishing blocks while the server does not read, and the dispatcher must not
// block.
type noticeSender struct {
	*transportEnv
	bounces *bounceReporter
	vitals  func() wire.Vitals // says how the node is

	queue   *wake.Queue[notice]
	dropped atomic.Int64 // how many notices found the queue full since that was last logged
}

// maxNotices bounds the queue. When it is full, further notices are dropped. A sender that waits for
// one then does not learn the outcome.
const maxNotices = 65_536

func (q *noticeSender) add(n notice) {
	n.m.Data, n.m.Header = nil, nil // a notice does not need them, and the inbox does not count them any more
	if !q.queue.Offer(n, maxNotices) {
		q.dropped.Add(1)
	}
}

// run sends what is queued, until the node closes.
func (q *noticeSender) run() { q.queue.Run(q.scope.Done, q.send) }

// send sends the notices in batch. If messages that await nothing were refused, one publish tells
// their sender about many of them.
func (q *noticeSender) send(batch []notice) {
	if lost := q.dropped.Swap(0); lost > 0 {
		q.log.Warn("too many senders to tell what became of their messages: some are not told", "pid", q.cfg.pid, "messages", lost)
	}
	type peer struct {
		pid   PID
		nonce string
		code  string
	}
	nacks := make(map[peer][]uint64)
	for i := range batch {
		var err error
		switch n, m := &batch[i], &batch[i].m; {
		case n.vitalsRequest != nil:
			address := n.vitalsRequest.Append([]byte(q.subj.Reply(string(m.From), string(q.cfg.pid))))
			err = q.nc.Publish(string(address), q.vitals().Append(nil))
		case m.replyState() != nil && n.code != "":
			err = m.reply(q.scope.Ctx, wire.KindError, n.code, []byte(rejectionError(n.code).Error()))
		case m.replyState() != nil && n.refused:
			err = m.reply(q.scope.Ctx, wire.KindFull, "", nil)
		case m.replyState() != nil:
			err = m.reply(q.scope.Ctx, wire.KindAck, "", nil)
		case m.source == nil: // a plain NATS client, which cannot be told
		case m.From == q.cfg.pid && m.source.nonce == q.nonce:
			q.bounces.add(bounceItem{to: m.From, id: m.ID, err: rejectionError(n.code)})
		default:
			p := peer{m.From, m.source.nonce, n.code}
			nacks[p] = append(nacks[p], m.ID)
		}
		if err != nil && !errors.Is(err, ErrReplied) {
			q.log.Debug("sender not told", "pid", q.cfg.pid, "to", batch[i].m.From, "err", err)
		}
	}
	for p, ids := range nacks {
		for ids := range slices.Chunk(ids, maxNackIDs) {
			if err := q.nack(p.pid, p.nonce, p.code, ids); err != nil {
				q.log.Debug("sender not told", "pid", q.cfg.pid, "to", p.pid, "err", err)
			}
		}
	}
}

// maxNackIDs bounds how many refused messages one nack names.
const maxNackIDs = 1024

// nack tells a sender which of its messages were refused. It is for messages that await nothing.
func (q *noticeSender) nack(to PID, nonce, code string, ids []uint64) error {
	t := wire.Tag{Kind: wire.KindNack, Nonce: nonce, ID: ids[0], Type: code}
	var data []byte
	for _, id := range ids[1:] {
		data = binary.AppendUvarint(data, id)
	}
	return q.nc.Publish(string(t.Append([]byte(q.subj.Reply(string(to), string(q.cfg.pid))))), data)
}

// rejectionError is the error of a message that was refused with a code.
func rejectionError(code string) error {
	switch code {
	case wire.CodeTooLarge:
		return ErrTooLarge
	case wire.CodeUnknown:
		return ErrNotUnderstood
	}
	return ErrInboxFull
}

// rejectUnknown drops a message that does not follow the wire protocol. If the sender's release has a later level
// of the protocol, refuse tells the sender. The sender believes that this node speaks that level, too, and
// would otherwise not notice that the message is lost.
func (in *inbound) rejectUnknown(m *nats.Msg, org *origin) {
	in.drop(m)
	t, ok := in.subj.ParseUnknownTag(m.Reply, string(org.from), string(org.tagReceiver()))
	if !ok || org.own {
		return
	}
	n := notice{m: Message{From: org.from, ID: t.ID, source: &msgSource{nonce: t.Nonce}}, refused: true, code: wire.CodeUnknown}
	if t.Secret != "" {
		n.m.setReplyState(t.Nonce, &replyState{replier: in.replier, kind: wire.KindRequest, id: t.ID, secret: t.Secret})
	}
	in.notices.add(n)
}

// signals sends and receives what the nodes of a fabric tell each other about rosters.
type signals struct {
	*transportEnv
	out     *publish.Publisher
	inbound *inbound // counts what is not valid

	ids atomic.Uint64
}

// Signal publishes data to every other process, as a signal of the fabric itself. kind must
// be a legal name.
func (s *signals) Signal(kind string, data []byte) error {
	if s.scope.Stopped() {
		return ErrClosed
	}
	return s.out.Signal(kind, s.ids.Add(1), data)
}

// OnSignal calls f with the signals of a kind that other processes send, until stop is called
// or the courier closes. It calls f for one signal at a time, in each sender's order. f may
// keep data. f may still be running when stop returns, but not when close returns.
func (s *signals) OnSignal(kind string, f func(from string, data []byte)) (stop func(), err error) {
	sub, err := s.scope.Subscribe(s.subj.SignalAll(kind), func(m *nats.Msg) {
		name, ok := s.subj.ParseSignal(kind, m.Subject)
		if t, tagged := s.tagOf(m, PID(name), wire.Nobody); !ok || PID(name) == External || !tagged || t.Kind != wire.KindSignal {
			s.inbound.drop(m)
			return
		}
		if PID(name) != s.cfg.pid {
			f(name, m.Data)
		}
	})
	if err != nil {
		return nil, err
	}
	return func() { s.scope.Unsubscribe(sub) }, nil
}
