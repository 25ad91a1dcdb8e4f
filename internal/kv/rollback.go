package kv

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/pause"
)

// A bucket goes back in time when its server forgot writes that it had acknowledged:
// its disk did not keep what was not synced, or an older backup was put in its place.
// Claims that were taken since are gone, and the server would use their revisions again.
// A process can prove this if it has seen a higher revision than the server now returns.
// That process stops trusting the bucket at once, and asks all others to check it. It closes
// the bucket for the longest lease, as if the bucket were new. It also makes the server
// continue above the highest revision that the process has seen.

const (
	// maxRaise bounds the revisions that are skipped, which takes minutes. A hundred members write as many in two
	// days. If more are missing, it is faster to make the bucket anew, and only a person may delete it.
	maxRaise = 10_000_000
	// skipAtOnce is how many revisions a process skips before it looks at the bucket again.
	skipAtOnce = 1000
)

// accept notes the revision rev of an acknowledged write. before is the highest revision that was
// known when the write was sent. If rev is not higher, accept returns an error that wraps
// [ErrReplaced] and [ErrRefused]: this write counts for nothing, and neither do later ones until
// the bucket is opened again. accept also returns the errors of look. A process that has never opened the bucket
// claims nothing in it, so its writes count.
func (b *Bucket) accept(ctx context.Context, key string, rev, before uint64) error {
	b.mu.Lock()
	back := rev <= before && b.openRev != 0
	b.rolled = b.rolled || back
	b.highest = max(b.highest, rev)
	b.mu.Unlock()
	if back {
		b.logger.Warn("the bucket went back in time", "bucket", b.cfg.Name, "rev", rev, "seen", before)
		return fmt.Errorf("revision %d after %d: %w: %w", rev, before, ErrReplaced, ErrRefused)
	}
	if key == KeyOpen {
		return nil // look would compare this record with itself
	}
	return b.look(ctx)
}

// look checks that the bucket has not been closed since this process opened it. It reads the
// bucket only after [Bucket.Suspect] or a reconnect. The check is needed because another process may
// have noticed that the bucket went back in time, and may have raised the revisions. Then no
// revision shows the loss any more. If the bucket was closed, the error wraps [ErrReplaced] and
// [ErrRefused]. If look cannot read the bucket, the error wraps [ErrUnknown].
func (b *Bucket) look(ctx context.Context) error {
	if err := b.isRolled(); err != nil {
		return err
	}
	connects := b.connects()
	b.mu.Lock()
	due := b.suspect || b.looked != connects
	b.mu.Unlock()
	if !due {
		return nil
	}
	e, err := b.Get(ctx, KeyOpen)
	if err != nil {
		return fmt.Errorf("%w: the write was taken, and whether the bucket is the same: %w", ErrUnknown, err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.suspect, b.looked = false, connects
	if b.openRev == 0 {
		return nil
	}
	if opening(e) != b.openRev {
		b.rolled = true
		return fmt.Errorf("the bucket was closed: %w: %w", ErrReplaced, ErrRefused)
	}
	if r, ok := parseOpen(e); ok { // the fabric's level, and its longest lease, can rise meanwhile
		if b.level, b.longest = r.level(), max(b.longest, r.lease()); b.level > b.build() {
			return fmt.Errorf("%w: %w: %w", &LevelError{Fabric: b.level, Build: b.build()}, ErrReplaced, ErrRefused)
		}
	}
	return nil
}

// isRolled returns an error that wraps [ErrReplaced] and [ErrRefused] if the bucket is known to have gone back in time,
// or to have been closed, and this process has not opened it again.
func (b *Bucket) isRolled() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.rolled {
		return fmt.Errorf("the bucket is not open: %w: %w", ErrReplaced, ErrRefused)
	}
	return nil
}

// connects returns how often the client has reconnected. The count rises before anything is sent over
// the new connection. A callback would come too late for that.
func (b *Bucket) connects() uint64 { return b.nc.Stats().Reconnects }

// Suspect makes the next write check whether the bucket was closed since this process opened it.
// Call it when another process asks everyone to check.
func (b *Bucket) Suspect() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.suspect = true
}

// highestSeen returns the highest revision seen so far. The next revision must be higher.
func (b *Bucket) highestSeen() uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.highest
}

// raise closes a bucket that went back in time, unless another process has closed it. It returns
// when the revisions of the bucket have reached the highest one that this process has seen.
func (b *Bucket) raise(ctx context.Context) error {
	if _, err := b.cfg.Alone(ctx); err != nil { // makes the others check, before higher revisions hide the loss
		b.logger.Debug("cannot ask the others to look", "err", err)
	}
	seen := uint64(math.MaxUint64) // the last revision that this process knew of when it looked before
	for n := 0; ; n++ {
		e, err := b.Get(ctx, KeyOpen)
		if err != nil {
			return err
		}
		info, err := b.info(ctx)
		if err != nil {
			return err
		}
		b.mu.Lock()
		highest, closed := b.highest, CreatedOf(e) == "" || opening(e) > b.openRev // or opened again since
		b.mu.Unlock()
		last := info.State.LastSeq
		missing, others := highest-min(last, highest), last-min(seen, last)
		seen = last
		switch {
		case missing == 0 && closed:
			return nil
		case missing > maxRaise:
			return &ConfigError{Bucket: b.cfg.Name, Field: "last_seq", Want: fmt.Sprintf("%d or more (delete the bucket: its members make it anew)", highest), Got: last}
		case b.cfg.NoOpen, others >= skipAtOnce: // another process does it
		default:
			if seen, err = b.skip(ctx, e, min(missing, skipAtOnce)); err == nil {
				continue
			}
			if !errors.Is(err, ErrRefused) && !errors.Is(err, ErrUnknown) {
				return err
			}
		}
		if err := pause.Backoff(ctx, n); err != nil {
			return fmt.Errorf("the bucket went back in time: %w", err)
		}
	}
}

// skip closes the bucket if e, the record of [KeyOpen], opens it. It uses up at least n revisions, and returns the
// last one.
func (b *Bucket) skip(ctx context.Context, e Entry, n uint64) (uint64, error) {
	if b.cfg.PID == "" || !b.mayPage(ctx) { // the process may write no other record than e
		return b.shut(ctx, e.Rev, max(n, 1))
	}
	if CreatedOf(e) != "" {
		if rev, err := b.shut(ctx, e.Rev, 1); err != nil || n <= 1 {
			return rev, err
		}
	}
	m := nats.NewMsg(b.prefix + KeyTrial(b.cfg.PID))
	for ; n > 1; n-- { // the server handles them in this order, so the last answer is enough
		if err := b.nc.PublishMsg(m); err != nil {
			return 0, unknown(err)
		}
	}
	return b.store(ctx, b.removal(KeyTrial(b.cfg.PID)))
}

// shut writes n records that close the bucket, and returns the revision of the last one. The first one replaces the
// record with revision rev.
func (b *Bucket) shut(ctx context.Context, rev, n uint64) (uint64, error) {
	value, err := b.openRecord(time.Time{})
	for ; n > 0 && err == nil; n-- {
		rev, err = b.store(ctx, b.message(Write{Key: KeyOpen, Value: value, GuardRev: rev}, nil))
	}
	return rev, err
}
