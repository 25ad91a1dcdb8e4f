package mail

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// An attemptRecord stores how many attempts the unfinished messages of a PID have had.
//
// The server counts every delivery. But a process that shuts down cleanly returns its unfinished
// messages, and that must not use up an attempt: otherwise work that takes longer than the time
// between two deployments would become a dead letter. So the process writes this record before it
// returns the messages, and the next process reads it when it gets a redelivery. After a crash, the
// next process also writes it before each attempt; see [pastAttempts].
type attemptRecord struct {
	Key   string                  `json:"key"`
	BySeq map[uint64]attemptEntry `json:"spared"` // by stream sequence
}

// An attemptEntry has the attempts of one record of the stream: a single message, or a batch.
//
// Invariant: N + Attempts is the number of deliveries that the entry covers, which is the server's
// count when the entry was written. Whatever the server has counted beyond that sum came later,
// and is missing from the entry. The sum can exceed the server's count only if the mailbox was
// recreated, which restarts that count.
type attemptEntry struct {
	// N is how many of the covered deliveries are not in Attempts. For a single message, those were
	// no attempts. For a batch it is all of them, because its attempts are in Tried.
	N int `json:"n"`
	// At is the record's timestamp in nanoseconds. A recreated stream may reuse its sequence.
	At int64 `json:"at"`
	// Tried has one character for each message of a batch: its attempts so far as a base 62 digit,
	// up to maxTried, or doneMarker. Trailing zeros are left out.
	Tried string `json:"tried,omitempty"`
	// TriedMore has the attempts beyond maxTried, by the message's index.
	TriedMore map[int]int `json:"tried_more,omitempty"`
	// Attempts is how many attempts a single message had, and 0 for a batch. Releases up to 0.9.0
	// omit it.
	Attempts int `json:"attempts,omitempty"`
	// Running is true if the process has not returned the record. The counts then include the
	// attempts that it was making.
	Running bool `json:"running,omitempty"`
}

// singleEntry returns the entry for a record that is no batch.
func singleEntry(delivered, attempts int, stored time.Time) attemptEntry {
	return attemptEntry{N: max(delivered-attempts, 0), At: stored.UnixNano(), Attempts: attempts}
}

// batchEntry returns the entry for a batch of size messages.
func batchEntry(delivered, size int, attemptsOf func(i int) (n int, done bool), stored time.Time) attemptEntry {
	tried := make([]byte, size)
	more := map[int]int{}
	for i := range tried {
		n, done := attemptsOf(i)
		tried[i] = wire.Base62[min(max(n, 0), maxTried)]
		if done {
			tried[i] = doneMarker
		} else if n > maxTried {
			more[i] = n - maxTried
		}
	}
	return attemptEntry{N: delivered, At: stored.UnixNano(), Tried: strings.TrimRight(string(tried), "0"), TriedMore: more}
}

// uncovered returns how many of the deliveries came after the entry was written. A recreated
// mailbox restarts its count, so there may be fewer than the entry knows.
func (e attemptEntry) uncovered(deliveries int) int { return max(deliveries-e.N-e.Attempts, 0) }

// isLaterThan reports whether e is about a later message or delivery than other.
func (e attemptEntry) isLaterThan(other attemptEntry) bool {
	if e.At != other.At {
		return e.At > other.At
	}
	return e.N+e.Attempts > other.N+other.Attempts
}

// mergeEntries returns own together with the stored entries that are still needed. A process that
// has been replaced cannot tell which those are, and yields to the entries of later deliveries.
func mergeEntries(own, stored map[uint64]attemptEntry, ackFloor uint64, replaced bool) map[uint64]attemptEntry {
	merged := maps.Clone(own)
	for seq, entry := range stored {
		mine, isOwn := own[seq]
		switch {
		case isOwn && replaced && entry.isLaterThan(mine):
			merged[seq] = entry
		case !isOwn && (replaced || seq > ackFloor): // this process may not have got that message yet
			merged[seq] = entry
		}
	}
	return merged
}

// trimEntries limits merged to maxAttemptEntries. It removes the oldest, but those of attempts
// and those in own last: without its entry, a message could crash every process and always count as
// having crashed one. For the same reason, it removes the entries with the most attempts last,
// because the messages that wait behind such a message can fill the record.
func trimEntries(merged, own map[uint64]attemptEntry) {
	excess := len(merged) - maxAttemptEntries
	if excess <= 0 {
		return
	}

	var returned, running, current []uint64
	for _, seq := range slices.Sorted(maps.Keys(merged)) {
		switch _, isOwn := own[seq]; {
		case isOwn:
			current = append(current, seq)
		case merged[seq].Running:
			running = append(running, seq)
		default:
			returned = append(returned, seq)
		}
	}
	slices.SortStableFunc(running, func(a, b uint64) int {
		return cmp.Compare(merged[a].mostAttempts(), merged[b].mostAttempts())
	})

	for _, seq := range slices.Concat(returned, running, current)[:excess] {
		delete(merged, seq)
	}
}

// mostAttempts returns the highest number of attempts among the unfinished messages of the record.
func (e attemptEntry) mostAttempts() int {
	most := e.Attempts
	for i := range len(e.Tried) {
		n, _ := e.attemptsOf(i) // 0 for a finished message
		most = max(most, n)
	}
	return most
}

const (
	// doneMarker marks a finished message in attemptEntry.Tried.
	doneMarker = '-'
	// maxTried is the highest digit in attemptEntry.Tried.
	maxTried = len(wire.Base62) - 1
)

// attemptsOf returns how many attempts there were for the message i of a batch, or that it is done.
func (e attemptEntry) attemptsOf(i int) (n int, done bool) {
	if i >= len(e.Tried) {
		return 0, false
	}
	digit := max(strings.IndexByte(wire.Base62, e.Tried[i]), 0)
	return digit + e.TriedMore[i], e.Tried[i] == doneMarker
}

// entry returns what the next process must know about b. A held message's current delivery counts
// as an attempt, unless the message is postponed, or givenBack is set and it is not charged. The
// caller holds r.mu.
func (b *inBatch) entry(givenBack bool) attemptEntry {
	attemptsOf := func(i int) (n int, done bool) {
		m := &b.messages[i]
		n = m.countedAttempts()
		if m.state == unread || m.state == held && m.postponed || givenBack && m.isRefunded() {
			n--
		}
		return n, m.state == finished
	}
	entry := batchEntry(b.rec.delivered, len(b.messages), attemptsOf, b.rec.stored)
	entry.Running = !givenBack
	return entry
}

const (
	// maxAttemptEntries limits the record. The messages whose entries trimEntries removes count
	// as those of a process that has crashed.
	maxAttemptEntries = 4096
	// attemptRecordTimeout limits the time for reading or writing the record.
	attemptRecordTimeout = 2 * time.Second
)

func (r *Receiver) readAttemptRecord(ctx context.Context) (attemptRecord, kv.Entry, error) {
	record := attemptRecord{Key: r.AttemptsKey}
	e, err := r.Bucket.Get(ctx, r.AttemptsKey)
	if err != nil || e.Value == nil {
		return record, e, err
	}
	if err := json.Unmarshal(e.Value, &record); err != nil || record.Key != r.AttemptsKey {
		return attemptRecord{Key: r.AttemptsKey}, e, errForeignRecord
	}
	return record, e, nil
}

// readEntry returns what earlier processes have stored about a message, which is zero if nothing.
func (r *Receiver) readEntry(m *nats.MsgMetadata) (s attemptEntry, err error) {
	if r.Bucket == nil {
		return s, errNoBucket
	}
	err = r.retryBucketOp(func(ctx context.Context) error {
		record, _, err := r.readAttemptRecord(ctx)
		if found := record.BySeq[m.Sequence.Stream]; found.At == m.Timestamp.UnixNano() {
			s = found
		}
		return err
	})
	return s, err
}

var (
	// errForeignRecord means that natsfabric did not write the record.
	errForeignRecord = errors.New("natsfabric did not write the record of attempts")
	errNoBucket      = errors.New("there is no bucket for the record of attempts")
	// errReplaced means that an entry was not stored, because a later process has the PID.
	errReplaced = errors.New("a later process has the mailbox")
)

// isPermanentBucketError reports whether the record can never be read or written.
func isPermanentBucketError(err error) bool {
	return errors.Is(err, errForeignRecord) || errors.Is(err, errNoBucket) ||
		errors.Is(err, kv.ErrPermission) || errors.Is(err, nats.ErrMaxPayload)
}

// retryBucketOp retries f for up to attemptRecordTimeout, unless it fails permanently. It continues
// after the node has closed, as long as the connection is up.
func (r *Receiver) retryBucketOp(f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.ctx), attemptRecordTimeout)
	defer cancel()

	temporary := func(err error) bool {
		closedAndOffline := r.ctx.Err() != nil && !r.sender.nc.IsConnected()
		return !isPermanentBucketError(err) && !closedAndOffline
	}
	return pause.Retry(ctx, temporary, func() error { return f(ctx) })
}

// storeUnsettled stores the attempts of all unsettled records.
func (r *Receiver) storeUnsettled() {
	now := map[uint64]attemptEntry{}
	r.mu.Lock()
	for seq, rec := range r.records {
		if rec.batch != nil {
			now[seq] = rec.batch.entry(true)
			continue
		}
		attempts := rec.single.countedAttempts()
		if rec.single.state == unread || rec.single.isRefunded() {
			attempts-- // the current delivery does not count
		}
		now[seq] = singleEntry(rec.delivered, attempts, rec.stored)
	}
	r.mu.Unlock()
	_ = r.storeEntries(now) // it has logged the error
}

// storeRetryDelay is how long storeRunning does nothing after a failure, so that an unavailable
// bucket does not stall the mailbox.
const storeRetryDelay = 10 * time.Second

// storeAttempt stores that the held messages of b are starting an attempt, so that a crash counts only
// against them.
func (r *Receiver) storeAttempt(b *inBatch) {
	r.mu.Lock()
	entry := b.entry(false)
	r.mu.Unlock()
	_ = r.storeRunning(b.rec.seq, entry) // the attempt goes ahead anyway
}

// storeRunning stores the entry of a record that this process keeps. For storeRetryDelay after a
// failure, it returns the same error at once.
func (r *Receiver) storeRunning(seq uint64, entry attemptEntry) error {
	r.mu.Lock()
	skip, err := time.Now().Before(r.skipStoreUntil), r.storeErr
	r.mu.Unlock()
	if skip {
		return err
	}

	err = r.storeEntries(map[uint64]attemptEntry{seq: entry})
	if err != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.skipStoreUntil = time.Now().Add(storeRetryDelay)
		r.storeErr = err
	}
	return err
}

// An attemptSnapshot is what a compare-and-set of the record starts from.
type attemptSnapshot struct {
	record   attemptRecord
	rev      uint64
	replaced bool // a later process has the PID
}

// takeAttemptSnapshot returns the record that this process wrote last, or else reads it. If a
// successor has written since, the compare-and-set fails, and its retry reads. A closing process
// always reads, because it has freed its PID. The caller holds attemptsSem.
func (r *Receiver) takeAttemptSnapshot(ctx context.Context) (attemptSnapshot, error) {
	written := r.lastWritten
	r.lastWritten = nil
	if written != nil && r.ctx.Err() == nil {
		return *written, nil
	}

	record, e, err := r.readAttemptRecord(ctx)
	if err != nil {
		return attemptSnapshot{}, err
	}
	replaced, err := r.IsReplaced(ctx, e.Value)
	return attemptSnapshot{record: record, rev: e.Rev, replaced: replaced}, err
}

// storeEntries merges entries into the stored record by compare-and-set.
//
// A process that has been replaced keeps its successor's entries, and returns errReplaced. It must
// still store its own: a leaving node frees its PID before it returns its messages.
func (r *Receiver) storeEntries(entries map[uint64]attemptEntry) error {
	if len(entries) == 0 || r.Bucket == nil {
		return nil
	}
	r.attemptsSem <- struct{}{}
	defer func() { <-r.attemptsSem }()

	var replaced bool
	err := r.retryBucketOp(func(ctx context.Context) error {
		old, err := r.takeAttemptSnapshot(ctx)
		if err != nil {
			return err
		}
		record := old.record
		replaced = old.replaced

		r.mu.Lock()
		settled := r.ackFloor
		if !replaced { // one unfinished message holds the ack floor back, so that is not enough
			maps.DeleteFunc(record.BySeq, func(seq uint64, entry attemptEntry) bool {
				at, ok := r.settledSuspects[seq]
				return ok && at == entry.At
			})
		}
		r.mu.Unlock()
		merged := mergeEntries(entries, record.BySeq, settled, replaced)
		trimEntries(merged, entries)

		record.BySeq = merged
		value, err := json.Marshal(record)
		if err != nil {
			return err
		}
		rev, err := r.Bucket.Put(ctx, kv.Write{Key: r.AttemptsKey, Value: value, GuardRev: old.rev, TTL: r.Box.Idle})
		if err == nil && !replaced {
			r.lastWritten = &attemptSnapshot{record: record, rev: rev}
		}
		return err
	})
	switch {
	case err != nil:
		r.Logger.Debug("could not store the attempts of durable messages", "pid", r.PID, "err", err)
		return err
	case replaced:
		return errReplaced
	}
	return nil
}
