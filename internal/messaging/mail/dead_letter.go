package mail

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/advice"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/errdefs"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// A dead letter has these headers in addition to the sender's.
const (
	headerReason   = "Fab-Reason"
	headerAttempts = "Fab-Attempts"
	headerDeadID   = "Fab-Id"      // the message's own id
	headerSubject  = "Fab-Subject" // where it was published
	headerCut      = "Fab-Cut"     // the size of its data, if that had to be cut
	// headerEscaped holds, as a URL query, the sender's headers whose names nats.go refuses to write.
	headerEscaped = "Fab-Escaped"
)

// maxReason limits the stored reason, in bytes.
const maxReason = 1 << 10

// A Dead is a stored dead letter.
type Dead struct {
	From, To string // PIDs; From is wire.Nobody if the sender is not known
	ID       uint64
	Type     string
	Header   nats.Header
	Data     []byte
	Subject  string // where it was published
	Reason   string
	Attempts int
	Cut      int // the size that Data had if it was cut, otherwise 0
	Parked   time.Time
	Seq      uint64
	Tag      wire.Tag // the message's deduplication ID; zero if it had none
}

// ReadDead parses a message of the stream of dead letters.
func ReadDead(s wire.Subjects, m *jetstream.RawStreamMsg) (d Dead) {
	d = Dead{
		Header: userHeader(m.Header), Data: m.Data, Parked: m.Time, Seq: m.Sequence,
		Subject: m.Header.Get(headerSubject), Reason: m.Header.Get(headerReason),
	}
	d.Attempts, _ = strconv.Atoi(m.Header.Get(headerAttempts))
	d.Cut, _ = strconv.Atoi(m.Header.Get(headerCut))
	d.From, d.To, _ = s.ParseDead(m.Subject)
	if _, end, ok := strings.Cut(m.Header.Get(headerDeadID), "."); ok {
		t, _ := wire.ParseTag(end)
		d.ID = t.ID
		d.Type = t.Type
		d.Tag = t
	}
	return d
}

// A deadLetter is the copy of a message that is stored if its last attempt fails.
type deadLetter struct {
	message  *Received
	from     string // a PID, or wire.Nobody
	header   nats.Header
	data     []byte
	reason   string
	attempts int
}

// newDeadLetter copies m. Call it before delivery, because the program may modify m.
func newDeadLetter(s wire.Subjects, m *nats.Msg, attempts int, reason string) *deadLetter {
	_, from, ok := s.ParseMail(m.Subject)
	if !ok {
		from = wire.Nobody
	}
	header := nats.Header{}
	for key, values := range userHeader(m.Header) {
		header[key] = slices.Clone(values)
	}
	if ids := m.Header[wire.HeaderID]; len(ids) > 0 {
		header[headerDeadID] = []string{ids[0][:min(len(ids[0]), maxReason)]} // another client's ID could fill the whole header
	}
	header[headerSubject] = []string{m.Subject}
	return &deadLetter{from: from, header: header, data: bytes.Clone(m.Data), reason: reason, attempts: attempts}
}

// queueDeadLetter queues the held message m to be stored as a dead letter. The caller holds r.mu.
func (r *Receiver) queueDeadLetter(m *Received, reason string) {
	m.setState(parked)
	m.dead.message, m.dead.reason = m, reason
	r.deadLetters.Add(m.dead) // bounded by InFlight, beyond which the server delivers nothing
}

// storeDeadLetters stores dead letters, one after the other. A message is finished only when its dead letter is stored.
func (r *Receiver) storeDeadLetters(all []*deadLetter) {
	for _, d := range all {
		if !r.storeDead(d) {
			return
		}
		r.parked.Add(1)
		r.Logger.Warn("message became a dead letter", "pid", r.PID, "from", d.from, "attempts", d.attempts, "reason", d.reason)
		r.mu.Lock()
		if rec := d.message.rec; rec.batch == nil {
			if len(r.deadLetterSeqs) >= idsPerGeneration {
				clear(r.deadLetterSeqs)
			}
			r.deadLetterSeqs[rec.key] = rec.seq
		}
		d.message.setState(finished)
		r.mu.Unlock()
	}
}

// storeDead retries storing d until it succeeds. It returns false if the node closes first.
func (r *Receiver) storeDead(d *deadLetter) bool {
	for try := 0; ; try++ {
		err := r.sender.storeDead(r.ctx, d)
		if err == nil || r.ctx.Err() != nil {
			return r.ctx.Err() == nil
		}
		said := "dead letter not stored yet"
		if errors.Is(err, errdefs.ErrMailboxFull) {
			cluster, env, _ := kv.SpaceOf(kv.StreamOf(r.Store.cfg.Name))
			said = "the stream of dead letters is full, or the server's disk nearly so; make space on the disk, or with mail retry or mail purge, and see: " +
				advice.For(cluster, env).Command("mail list")
		}
		r.Logger.Warn(said, "pid", r.PID, "from", d.from, "reason", d.reason, "err", err)
		if pause.For(r.ctx, min(time.Second<<min(try, 6), time.Minute)) != nil {
			return false
		}
	}
}

// storeDead returns nil when the stream of dead letters has stored d. It sets no deduplication ID, because
// another client could publish the same ID first and so suppress the dead letter. If an acknowledgement is
// lost, d may therefore be stored twice.
func (s *Sender) storeDead(ctx context.Context, d *deadLetter) error {
	d.header[headerReason] = []string{strings.ToValidUTF8(d.reason[:min(len(d.reason), maxReason)], "")}
	d.header[headerAttempts] = []string{strconv.Itoa(d.attempts)}
	escapeUnwritable(d.header)
	// Drop the sender's headers if they leave no space for the reason.
	if wire.HeaderLen(d.header) > min(s.nc.MaxPayload()/2, maxHeader) {
		maps.DeleteFunc(d.header, func(key string, _ []string) bool {
			return !strings.HasPrefix(key, "Fab-") || key == headerEscaped
		})
	}
	data := d.data
	if room := s.nc.MaxPayload() - wire.HeaderLen(d.header) - 64; int64(len(data)) > room {
		d.header[headerCut] = []string{strconv.Itoa(len(data))}
		data = data[:max(room-64, 0)]
	}
	m := nats.Msg{Subject: s.Subjects.Dead(d.from), Header: d.header, Data: data}
	return s.store(ctx, &pendingWrite{Msg: m, stream: s.Store.deadName(), to: s.PID, id: s.ids.Add(1)})
}

// escapeUnwritable moves the headers whose names nats.go refuses to write into headerEscaped. NATS allows such names, so
// other clients can send them.
func escapeUnwritable(h nats.Header) {
	escaped := url.Values{}
	for name, values := range h {
		if strings.ContainsAny(name, `"()/,;<=>?@[\]{}`) {
			escaped[name] = values
			delete(h, name)
		}
	}
	if len(escaped) > 0 {
		h[headerEscaped] = []string{escaped.Encode()}
	}
}
