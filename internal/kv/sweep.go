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

// Pages are removed only when it is certain that no record needs them, now or later. There are two proofs:
//
//   - This process has written the record, and then another one of the same key. Both were acknowledged.
//   - The key that guards the record has another revision than the write demands, so the server will not store
//     the record any more. And the newest record of its key is another one. Both are read, and a read can be
//     old. So the server confirms them: it stores a mark only if the key still has the revision that was read.
//
// If a write has an unknown outcome, or its process ends, there may be no proof for a while. Sweep finds it later.
//
// There is never a proof if the write demands that its key is absent, and the key is absent: because the record was
// never stored, or because the server has forgotten it. Sweep removes such pages after keepAbsent. No writer still
// needs them, because a writer that tries for longer than useWithin makes new pages.

// sweepEvery is how often SweepUntil looks for pages that belong to no record.
const sweepEvery = 5 * time.Minute

const (
	useWithin  = 10 * time.Minute
	keepAbsent = time.Hour
)

// isPage reports whether key is that of a page, or a pattern of such keys.
func isPage(key string) bool { return strings.HasPrefix(key, prefixPages) }

// finish is called when a write of key has ended with rev or err. It removes the pages that nobody needs. s has
// the pages of the write, or is nil.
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

// turn notes that the record of key with revision rev has the pages of s, or none if s is nil. The pages of the
// record before stay for those who are reading it: until linger has passed, or until that record is two behind.
// So a key takes three times the room of its value at most.
func (b *Bucket) turn(key string, s *sheaf, rev uint64) {
	if last := b.replace(key, s, rev); last != nil {
		b.drop(last)
	}
}

// replace does what turn does, and returns the pages that go at once, or nil.
func (b *Bucket) replace(key string, s *sheaf, rev uint64) (last *sheaf) {
	b.mu.Lock()
	defer b.mu.Unlock()
	old := b.mine[key]
	if s != nil {
		s.rev, s.parts = rev, nil
	}
	switch {
	case old != nil && old.rev > rev: // the answers came in another order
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

// drop removes the pages of s. It waits for no answer: what is lost on the way is left to Sweep.
func (b *Bucket) drop(s *sheaf) {
	for i := range s.count {
		b.remove(s.page(i + 1))
	}
}

// remove removes the record of key, which needs no guard.
func (b *Bucket) remove(key string) {
	if err := b.nc.PublishMsg(b.removal(key)); err != nil {
		b.logger.Debug("a page stays for now", "key", key, "err", err)
	}
}

// removal returns a message that replaces the record of key by a deletion marker, which soon goes, too.
func (b *Bucket) removal(key string) *nats.Msg {
	m := b.message(Write{Key: key, Absent: true, TTL: time.Second}, nil)
	delete(m.Header, "Nats-Expected-Last-Subject-Sequence")
	return m
}

// clear removes the pages of s if the record that they belong to is not stored, and never will be.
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

// confirm returns nil if key had revision rev at a moment since the call.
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

// date notes when Sweep found each of the sheaves first, and forgets all others. The keys are their names.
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
