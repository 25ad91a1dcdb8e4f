package kv

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
)

// Pages are removed only when it is certain that no record needs them, now or later. Either of two facts
// proves that:
//
//   - This process has written the record and then another one of the same key, and both were acknowledged.
//   - The guard key no longer has the revision that the write requires, so the head can never be stored,
//     and the newest record of the head's key is another one. Both reads may be stale, so each is confirmed
//     by a compare-and-set of a scratch key on the revision that was read.
//
// After a write with an unknown outcome, or a crash of its process, there may be no proof for a while.
// Sweep finds it later.
//
// There is never a proof if the write requires an absent key and the key is still absent, because the
// record was never stored or has expired. Sweep removes such pages after orphanPagesTTL. No writer still
// needs them, because a writer that retries for longer than maxPageReuse writes new pages.

// sweepInterval is how often SweepUntil looks for pages that belong to no record.
const sweepEvery = 5 * time.Minute

const (
	useWithin  = 10 * time.Minute
	keepAbsent = time.Hour
)

// isPage reports whether key is that of a page, or a pattern of such keys.
func isPage(key string) bool { return strings.HasPrefix(key, prefixPages) }

// cleanUpPages removes the pages that nobody needs after a write of key has ended with rev or err. s has
// the pages of that write, or is nil.
func (b *Bucket) finish(ctx context.Context, key string, s *sheaf, rev uint64, err error) {
	switch {
	case err == nil:
		b.turn(key, s, rev)
	case s == nil || !s.ready || errors.Is(err, ErrUnknown):
	case errors.Is(err, ErrRefused):
		if err := b.clear(ctx, s); err != nil {
			b.logger.Debug("pages of a refused write stay for now", "key", key, "err", err)
		}
	case definite(err):
		b.drop(s)
	}
}

// rotatePages records that the record of key with revision rev has the pages of s, or none if s is nil. The
// pages of the previous record are kept for its readers, until replacedPagesTTL has passed or the key is
// written again. So a key takes at most three times the space of its value.
func (b *Bucket) turn(key string, s *sheaf, rev uint64) {
	if last := b.replace(key, s, rev); last != nil {
		b.drop(last)
	}
}

// swapPages does the bookkeeping of rotatePages, and returns the pages to remove at once, or nil.
func (b *Bucket) replace(key string, s *sheaf, rev uint64) (last *sheaf) {
	b.mu.Lock()
	defer b.mu.Unlock()
	old := b.mine[key]
	if s != nil {
		s.rev, s.parts = rev, nil
	}
	switch {
	case old != nil && old.rev > rev: // the replies arrived out of order
		old = s
	case s != nil:
		b.mine[key], s.before = s, old
	default:
		delete(b.mine, key)
	}
	if old == nil {
		return nil
	}
	old.fuse = time.AfterFunc(linger, func() { b.drop(old) })
	if old.before != nil && old.before.fuse.Stop() {
		last = old.before
	}
	old.before = nil
	return last
}

// deletePages deletes the pages of s without waiting for replies. Sweep makes up for lost deletions.
func (b *Bucket) drop(s *sheaf) {
	for i := range s.count {
		b.remove(s.page(i + 1))
	}
}

// deleteUnguarded deletes the record of key, without a guard.
func (b *Bucket) remove(key string) {
	if err := b.nc.PublishMsg(b.removal(key)); err != nil {
		b.logger.Debug("a page stays for now", "key", key, "err", err)
	}
}

// deleteMarker returns a message that replaces the record of key by a delete marker, which expires after a
// second.
func (b *Bucket) removal(key string) *nats.Msg {
	m := b.message(Write{Key: key, Absent: true, TTL: time.Second}, nil)
	delete(m.Header, "Nats-Expected-Last-Subject-Sequence")
	return m
}

// deletePagesIfOrphaned deletes the pages of s if their head is not stored and never can be.
func (b *Bucket) clear(ctx context.Context, s *sheaf) error {
	head, header, _, err := b.fetch(ctx, b.last(s.key))
	if now, ok := sheafOf(s.key, header.Get(headerPages)); err != nil || ok && now.writer == s.writer && now.id == s.id {
		return err
	}
	guard := head
	if s.guard != s.key {
		if guard, _, _, err = b.fetch(ctx, b.last(s.guard)); err != nil {
			return err
		}
	}
	forsaken := guard.Rev == 0 && !s.found.IsZero() && time.Since(s.found) > keepAbsent
	if guard.Rev == s.guardRev && !forsaken {
		return nil // the record may still be stored
	}
	if s.guard != s.key {
		if err := b.confirm(ctx, s.guard, guard.Rev); err != nil {
			return err
		}
	}
	if err := b.confirm(ctx, s.key, head.Rev); err != nil {
		return err
	}
	b.drop(s)
	return nil
}

// confirmRevision returns nil if key had the revision rev at some moment during the call.
func (b *Bucket) confirm(ctx context.Context, key string, rev uint64) error {
	_, err := b.store(ctx, b.message(Write{Key: KeyTrial(b.cfg.PID), GuardKey: key, GuardRev: rev, Absent: true, TTL: time.Second}, nil))
	return err
}

// Sweep removes the pages of all processes that belong to no record and never will.
func (b *Bucket) Sweep(ctx context.Context) error {
	if b.cfg.PID == "" || !b.mayPage(ctx) {
		return nil
	}
	l, err := b.keys(ctx, KeyPages("*"))
	if err != nil {
		return err
	}
	sheaves := map[string]*sheaf{}
	for _, key := range l.keys {
		part := strings.SplitN(key, ".", 5) // p, writer, id, number, key of the head
		if len(part) < 5 {
			continue
		}
		name := part[1] + "." + part[2] + "." + part[4]
		s := sheaves[name]
		if s == nil {
			s = &sheaf{writer: part[1], id: part[2], key: part[4]}
			sheaves[name] = s
		}
		n, _ := strconv.Atoi(part[3])
		s.count = max(s.count, min(n, maxPages))
	}
	b.date(sheaves)
	for _, s := range sheaves {
		_, header, _, err := b.fetch(ctx, b.last(s.page(s.count)))
		if err != nil {
			return err
		}
		rev, guard, ok := strings.Cut(header.Get(headerGuard), " ")
		if !ok {
			continue // removed meanwhile
		}
		s.guard = guard
		s.guardRev, _ = strconv.ParseUint(rev, 10, 64)
		if err := b.clear(ctx, s); err != nil && !errors.Is(err, ErrRefused) && !errors.Is(err, ErrBusy) {
			return err
		}
	}
	return nil
}

// noteFirstSeen records when Sweep first saw each of the page sets, which are keyed by name, and forgets
// all others.
func (b *Bucket) date(sheaves map[string]*sheaf) {
	now, found := time.Now(), make(map[string]time.Time, len(sheaves))
	b.mu.Lock()
	defer b.mu.Unlock()
	for name, s := range sheaves {
		s.found = cmp.Or(b.found[name], now)
		found[name] = s.found
	}
	b.found = found
}

// SweepUntil sweeps every five minutes until ctx ends. One process of the fabric needs to do so.
func (b *Bucket) SweepUntil(ctx context.Context) {
	tick := time.NewTicker(sweepEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if err := b.Sweep(ctx); err != nil && ctx.Err() == nil {
			b.logger.Debug("pages that nobody needs stay for now", "err", err)
		}
	}
}
