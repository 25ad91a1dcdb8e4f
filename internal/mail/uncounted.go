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
type uncountedRecord struct {
	Key   string               `json:"key"`
	BySeq map[uint64]uncounted `json:"spared"` // by place in the stream
}

// uncounted says how many deliveries of a message were no attempts. At is when the message was stored. It tells
// the message from one with the same place in a later stream.
type uncounted struct {
	N  int   `json:"n"`
	At int64 `json:"at"` // in nanoseconds
	// Tried says for each message of a batch how many attempts there were until then: a digit to the base 62, or
	// "-" if the message is done.
	Tried string `json:"tried,omitempty"`
}

// doneMarker stands in spared.Tried for a message that is done.
const doneMarker = '-'

// attemptsOf returns how many attempts there were for the message i of a batch, or that it is done.
func (s uncounted) attemptsOf(i int) (n int, done bool) {
	if i >= len(s.Tried) {
		return 0, false
	}
	return max(strings.IndexByte(wire.Base62, s.Tried[i]), 0), s.Tried[i] == doneMarker
}

// uncounted returns what the next process needs to know of b. The messages that are held had an attempt, unless the
// program gives them back. The caller holds r.mu.
func (b *inBatch) uncounted(givenBack bool) uncounted {
	tried := make([]byte, len(b.messages))
	for i := range b.messages {
		m := &b.messages[i]
		n := m.countedAttempts()
		if m.state == unread || m.state == held && givenBack {
			n--
		}
		tried[i] = wire.Base62[min(max(n, 0), len(wire.Base62)-1)]
		if m.state == finished {
			tried[i] = doneMarker
		}
	}
	return uncounted{N: b.rec.delivered, At: b.rec.stored.UnixNano(), Tried: strings.TrimRight(string(tried), "0")}
}

const (
	// maxUncountedEntries bounds the record. If there are more messages, all deliveries of the oldest count as attempts.
	maxUncountedEntries = 4096
	// uncountedTimeout bounds how long a process waits for the record.
	uncountedTimeout = 2 * time.Second
)

func (r *Receiver) readUncounted(ctx context.Context) (uncountedRecord, uint64, error) {
	record := uncountedRecord{Key: r.UncountedKey}
	e, err := r.Bucket.Get(ctx, r.UncountedKey)
	if err != nil || e.Value == nil {
		return record, e.Rev, err
	}
	if err := json.Unmarshal(e.Value, &record); err != nil || record.Key != r.UncountedKey {
		return uncountedRecord{Key: r.UncountedKey}, e.Rev, errForeignRecord
	}
	return record, e.Rev, nil
}

// uncountedOf returns what earlier processes have stored about a message. If the record cannot be read for spareWithin,
// the earlier deliveries do not count: better too many attempts than a dead letter that nobody has tried to handle.
func (r *Receiver) uncountedOf(m *nats.MsgMetadata) (s uncounted) {
	if r.Bucket == nil {
		return s
	}
	before := int(m.NumDelivered) - 1
	err := r.retryBucketOp(func(ctx context.Context) error {
		record, _, err := r.readUncounted(ctx)
		if found := record.BySeq[m.Sequence.Stream]; found.At == m.Timestamp.UnixNano() {
			s = found
		}
		return err
	})
	if err != nil && !isPermanentBucketError(err) {
		r.Logger.Warn("earlier deliveries of a message do not count: their record cannot be read", "pid", r.PID, "deliveries", before, "err", err)
		return uncounted{N: before}
	}
	s.N = min(s.N, before) // a mailbox that was made anew counts from 1 again
	return s
}

// errForeignRecord says that somebody else has written the record.
var errForeignRecord = errors.New("the record of spared attempts is not the fabric's")

// isPermanentBucketError reports whether the record can never be read or written.
func isPermanentBucketError(err error) bool {
	return errors.Is(err, errForeignRecord) || errors.Is(err, kv.ErrPermission)
}

// retryBucketOp calls f until it succeeds, or trying again cannot help, for spareWithin at most. It does so even if the node
// closes, unless the server is away then.
func (r *Receiver) retryBucketOp(f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.ctx), uncountedTimeout)
	defer cancel()
	for n := 0; ; n++ {
		if err := f(ctx); err == nil || isPermanentBucketError(err) || r.ctx.Err() != nil && !r.sender.nc.IsConnected() || pause.Backoff(ctx, n) != nil {
			return err
		}
	}
}

// storeUnsettled stores which deliveries of the records that are not settled were no attempts.
func (r *Receiver) storeUnsettled() {
	now := map[uint64]uncounted{}
	r.mu.Lock()
	for seq, rec := range r.records {
		if rec.batch != nil {
			now[seq] = rec.batch.uncounted(true)
			continue
		}
		n := rec.delivered - rec.single.countedAttempts()
		if rec.single.state == held {
			n++ // the attempt that is running now does not count
		}
		if n > 0 {
			now[seq] = uncounted{N: n, At: rec.stored.UnixNano()}
		}
	}
	r.mu.Unlock()
	r.mergeUncounted(now)
}

// storeRetryDelay is how long storeAttempt does not try again after it could not store anything, so that the mailbox does not
// stand still while the bucket is away.
const storeRetryDelay = 10 * time.Second

// storeAttempt stores that the messages of b that are held have an attempt now, and that the others have none.
func (r *Receiver) storeAttempt(b *inBatch) {
	r.mu.Lock()
	now := map[uint64]uncounted{b.rec.seq: b.uncounted(false)}
	skip := time.Now().Before(r.skipStoreUntil)
	r.mu.Unlock()
	if skip || r.mergeUncounted(now) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.skipStoreUntil = time.Now().Add(storeRetryDelay)
}

// mergeUncounted adds to the record. It returns false if that fails.
func (r *Receiver) mergeUncounted(now map[uint64]uncounted) bool {
	if len(now) == 0 || r.Bucket == nil {
		return true
	}
	r.uncountedMu.Lock()
	defer r.uncountedMu.Unlock()
	err := r.retryBucketOp(func(ctx context.Context) error {
		record, rev, err := r.readUncounted(ctx)
		if err != nil {
			return err
		}
		r.mu.Lock()
		settled := r.ackFloor
		r.mu.Unlock()
		for seq, s := range record.BySeq { // this process may not have got these messages yet
			if _, ok := now[seq]; !ok && seq > settled {
				now[seq] = s
			}
		}
		places := slices.Sorted(maps.Keys(now))
		for _, seq := range places[:max(0, len(places)-maxUncountedEntries)] {
			delete(now, seq)
		}
		record.BySeq = now
		value, err := json.Marshal(record)
		if err == nil {
			_, err = r.Bucket.Put(ctx, kv.Write{Key: r.UncountedKey, Value: value, GuardKey: r.UncountedKey, GuardRev: rev, TTL: r.Box.Idle})
		}
		return err
	})
	if err != nil {
		r.Logger.Debug("what is given back counts as tried", "pid", r.PID, "err", err)
	}
	return err == nil
}
