package mail

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/pause"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// The server counts how often it delivers a message. A process that ends in order gives back what it has not
// finished, and that delivery must use up no attempt: jobs that take longer than the time between two updates
// would become dead letters. So the process stores which deliveries were no attempts, in a record of its own,
// before it gives the messages back. The next process reads the record when it gets such a message.
type sparedRecord struct {
	Key    string            `json:"key"`
	Spared map[uint64]spared `json:"spared"` // by place in the stream
}

// spared says how many deliveries of a message were no attempts. At is when the message was stored. It tells
// the message from one with the same place in a later stream.
type spared struct {
	N  int   `json:"n"`
	At int64 `json:"at"` // in nanoseconds
	// Tried says for each message of a batch how many attempts there were until then: a digit to the base 62, or
	// "-" if the message is done.
	Tried string `json:"tried,omitempty"`
}

// wasDone stands in spared.Tried for a message that is done.
const wasDone = '-'

// tried returns how many attempts there were for the message i of a batch, or that it is done.
func (s spared) tried(i int) (n int, done bool) {
	if i >= len(s.Tried) {
		return 0, false
	}
	return max(strings.IndexByte(wire.Base62, s.Tried[i]), 0), s.Tried[i] == wasDone
}

// spared returns what the next process needs to know of b. The messages that are held had an attempt, unless the
// program gives them back. The caller holds r.mu.
func (b *inBatch) spared(givenBack bool) spared {
	tried := make([]byte, len(b.messages))
	for i := range b.messages {
		m := &b.messages[i]
		n := m.tries()
		if m.state == unread || m.state == held && givenBack {
			n--
		}
		tried[i] = wire.Base62[min(max(n, 0), len(wire.Base62)-1)]
		if m.state == finished {
			tried[i] = wasDone
		}
	}
	return spared{N: b.rec.delivered, At: b.rec.stored.UnixNano(), Tried: strings.TrimRight(string(tried), "0")}
}

const (
	// maxSpared bounds the record. If there are more messages, all deliveries of the oldest count as attempts.
	maxSpared = 4096
	// spareWithin bounds how long a process waits for the record.
	spareWithin = 2 * time.Second
)

func (r *Receiver) readSpared(ctx context.Context) (sparedRecord, uint64, error) {
	record := sparedRecord{Key: r.SparedKey}
	e, err := r.Bucket.Get(ctx, r.SparedKey)
	if err != nil || e.Value == nil {
		return record, e.Rev, err
	}
	if err := json.Unmarshal(e.Value, &record); err != nil || record.Key != r.SparedKey {
		return sparedRecord{Key: r.SparedKey}, e.Rev, errNotOurs
	}
	return record, e.Rev, nil
}

// sparedOf returns what earlier processes have stored about a message. If the record cannot be read for spareWithin,
// the earlier deliveries do not count: better too many attempts than a dead letter that nobody has tried to handle.
func (r *Receiver) sparedOf(m *nats.MsgMetadata) (s spared) {
	if r.Bucket == nil {
		return s
	}
	before := int(m.NumDelivered) - 1
	err := r.insist(func(ctx context.Context) error {
		record, _, err := r.readSpared(ctx)
		if found := record.Spared[m.Sequence.Stream]; found.At == m.Timestamp.UnixNano() {
			s = found
		}
		return err
	})
	if err != nil && !lasting(err) {
		r.Logger.Warn("earlier deliveries of a message do not count: their record cannot be read", "pid", r.PID, "deliveries", before, "err", err)
		return spared{N: before}
	}
	s.N = min(s.N, before) // a mailbox that was made anew counts from 1 again
	return s
}

// errNotOurs says that somebody else has written the record.
var errNotOurs = errors.New("the record of spared attempts is not the fabric's")

// lasting reports whether the record can never be read or written.
func lasting(err error) bool { return errors.Is(err, errNotOurs) || errors.Is(err, kv.ErrPermission) }

// insist calls f until it succeeds, or trying again cannot help, for spareWithin at most. It does so even if the node
// closes, unless the server is away then.
func (r *Receiver) insist(f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.ctx), spareWithin)
	defer cancel()
	for n := 0; ; n++ {
		if err := f(ctx); err == nil || lasting(err) || r.ctx.Err() != nil && !r.s.nc.IsConnected() || pause.Backoff(ctx, n) != nil {
			return err
		}
	}
}

// spare stores which deliveries of the records that are not settled were no attempts.
func (r *Receiver) spare() {
	now := map[uint64]spared{}
	r.mu.Lock()
	for seq, rec := range r.records {
		if rec.batch != nil {
			now[seq] = rec.batch.spared(true)
			continue
		}
		n := rec.delivered - rec.only.tries()
		if rec.only.state == held {
			n++ // the attempt that is running now does not count
		}
		if n > 0 {
			now[seq] = spared{N: n, At: rec.stored.UnixNano()}
		}
	}
	r.mu.Unlock()
	r.store(now)
}

// storeAgain is how long storeAttempt does not try again after it could not store anything, so that the mailbox does not
// stand still while the bucket is away.
const storeAgain = 10 * time.Second

// storeAttempt stores that the messages of b that are held have an attempt now, and that the others have none.
func (r *Receiver) storeAttempt(b *inBatch) {
	r.mu.Lock()
	now := map[uint64]spared{b.rec.seq: b.spared(false)}
	unheard := time.Now().Before(r.unheard)
	r.mu.Unlock()
	if unheard || r.store(now) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unheard = time.Now().Add(storeAgain)
}

// store adds to the record. It returns false if that fails.
func (r *Receiver) store(now map[uint64]spared) bool {
	if len(now) == 0 || r.Bucket == nil {
		return true
	}
	r.storing.Lock()
	defer r.storing.Unlock()
	err := r.insist(func(ctx context.Context) error {
		record, rev, err := r.readSpared(ctx)
		if err != nil {
			return err
		}
		r.mu.Lock()
		settled := r.settled
		r.mu.Unlock()
		for seq, s := range record.Spared { // this process may not have got these messages yet
			if _, ok := now[seq]; !ok && seq > settled {
				now[seq] = s
			}
		}
		places := slices.Sorted(maps.Keys(now))
		for _, seq := range places[:max(0, len(places)-maxSpared)] {
			delete(now, seq)
		}
		record.Spared = now
		value, err := json.Marshal(record)
		if err == nil {
			_, err = r.Bucket.Put(ctx, kv.Write{Key: r.SparedKey, Value: value, GuardKey: r.SparedKey, GuardRev: rev, TTL: r.Box.Idle})
		}
		return err
	})
	if err != nil {
		r.Logger.Debug("what is given back counts as tried", "pid", r.PID, "err", err)
	}
	return err == nil
}
