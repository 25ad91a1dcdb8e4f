package consume

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/protocol/streamrecord"
)

// A stateKeeper gives workers the states of their keys, and takes their changes.
//
// It reads a state without proof that it is current, and a deposed leader can reply with an old
// one. Two rules keep such a stale read from having a result:
//
//   - The first batch with a message of the key compares the version that was read, even if the
//     state has not changed: see state_batch.go. So no state, output or progress depends on it.
//   - A failure or a postponement acts without a batch, so it counts only after isCurrent.
type stateKeeper struct {
	*memberEnv
	client  streamClient
	cache   stateCache
	fetcher *stateFetcher // nil unless the states are in the stream of ownOutput

	// Join sets keyForm, and HandleState sets shapes, before the member gets a partition.
	keyForm consumerecord.KeyForm
	shapes  *shapeGuard
}

func newStateKeeper(env *memberEnv) *stateKeeper {
	output := env.cfg.Output
	k := &stateKeeper{memberEnv: env, client: streamClient{env.node, env.js, output.Stream}, cache: stateCache{maxBytes: env.cfg.Buffer}}
	if output == ownOutput(env.node, env.cfg.Group) {
		k.fetcher = &stateFetcher{client: k.client, progress: output.Progress, sem: make(chan struct{}, 1)}
	}
	return k
}

// storeDescriptions stores the shape of the states and the form of their keys, unless the stream
// has them. It runs before each load of partitions, because a restore may have removed them.
func (k *stateKeeper) storeDescriptions() error {
	if !k.cfg.State {
		return nil
	}
	if err := k.shapes.storeOwn(k.ctx); err != nil {
		return err
	}

	subject := consumerecord.KeyFormSubject(k.cfg.Output.Progress)
	form, err := json.Marshal(k.keyForm)
	if err != nil {
		return err
	}
	stored, err := k.client.getMsg(k.ctx, map[string]any{"last_by_subj": subject})
	if err != nil || bytes.Equal(stored.Data, form) {
		return err
	}
	return k.client.storeRecord(k.ctx, newLastingRecord(subject, streamrecord.KindKeyForm, form))
}

// acquire returns the entry of a key that a worker has taken, or nil if the group has no states.
// The caller holds k.mu, and must call release.
func (k *stateKeeper) acquire(q *keyQueue) *cachedState {
	if !k.cfg.State {
		return nil
	}
	return k.cache.acquire(q.partition, q.key, q.takenAt)
}

// release ends the use of an entry, which may be nil. The caller holds k.mu.
func (k *stateKeeper) release(s *cachedState) {
	if s != nil {
		k.cache.release(s)
	}
}

// load reads the state of an entry, unless the entry is nil or loaded. didRead says that it has
// made a request.
func (k *stateKeeper) load(s *cachedState) (didRead bool, err error) {
	if s == nil || s.loaded {
		return false, nil
	}
	stored, err := k.read(s)
	if err != nil {
		return true, err
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	s.data = stored.data
	s.stamp = stored.stamp
	s.stored = stored.version
	s.verified = false
	s.confirmed = false
	s.loaded = true
	return true, nil
}

func (k *stateKeeper) read(s *cachedState) (storedState, error) {
	subject := k.subject(s.key)
	if k.fetcher != nil {
		k.mu.Lock()
		cursorSeq := s.partition.outputCursorSeq
		k.mu.Unlock()
		if stored, ok := k.fetcher.fetch(k.ctx, subject, s.partition.id, cursorSeq); ok {
			return stored, nil
		}
	}
	return k.client.readState(k.ctx, subject)
}

func (k *stateKeeper) subject(key string) string {
	return consumerecord.StateSubject(k.cfg.Output.Progress, key)
}

// includes reports whether the loaded state of a work item includes its message m already.
func (k *stateKeeper) includes(item workItem, m *Message) bool {
	if item.state == nil || !item.state.stamp.Passed(k.cfg.Stream, m.Sequence, m.Time) {
		return false
	}
	return !item.redelivery || slices.Contains(item.state.stamp.Redelivered, m.Sequence)
}

// beginChange returns the change for an attempt at m, which changes nothing so far. It returns nil
// if the group has no states.
func (k *stateKeeper) beginChange(item workItem, m *Message) *stateChange {
	s := item.state
	if s == nil {
		return nil
	}
	stamp := s.stamp.With(k.cfg.Stream, m.Sequence, m.Time, item.redelivery)
	return &stateChange{entry: s, before: s.data, after: s.data, stamp: stamp}
}

// apply makes the change of a handled message visible to the next message of its key. It reports
// whether a batch must write or compare the state. If so, the caller must release the entry after
// the commit. The caller holds k.mu.
func (k *stateKeeper) apply(change *stateChange) (needsBatch bool) {
	if change == nil {
		return false
	}
	s := change.entry
	if change.differs() {
		s.data = change.after
		s.stamp = change.stamp
	} else if s.verified {
		return false
	}
	k.cache.retain(s)
	return true
}

// isCurrent reports whether an attempt that has not succeeded had the right state. If that is
// unknown, the attempt must not count. change may be nil.
func (k *stateKeeper) isCurrent(change *stateChange) bool {
	if change == nil {
		return true
	}
	s := change.entry
	current := k.confirm(s)

	// An operator may repair a state that cannot be decoded, so the next attempt reads it again.
	k.mu.Lock()
	defer k.mu.Unlock()
	if (!current || change.undecodable) && s.users == 1 {
		s.loaded = false
	}
	return current
}

// confirm reports whether the version of s is known to be the stored one. It may make requests.
func (k *stateKeeper) confirm(s *cachedState) bool {
	k.mu.Lock()
	known := s.verified || s.confirmed
	k.mu.Unlock()
	if known {
		return true
	}

	ctx, cancel := context.WithTimeout(k.ctx, requestTimeout)
	defer cancel()
	stored, err := k.client.readCurrentState(ctx, k.subject(s.key))
	if err != nil {
		k.warn("cannot check the state with which a handler has failed; retrying the message", err, "key", s.key)
		return false
	}

	// Another version may be that of an earlier message, whose batch is not acknowledged yet.
	for {
		k.mu.Lock()
		s.confirmed = s.verified || s.stored.seq == stored.version.seq || stored.replacesExpired(s.stored)
		confirmed := s.confirmed
		awaitsBatch := s.users > 1 && !s.partition.discarded
		k.mu.Unlock()
		if confirmed || !awaitsBatch || pause.For(ctx, pollInterval/10) != nil {
			return confirmed
		}
	}
}

// forStraggler returns the change in the form in which a straggler passes it on, or nil.
func (change *stateChange) forStraggler() *consumerecord.StragglerState {
	if change == nil {
		return nil
	}
	before := sha256.Sum256(change.before)
	return &consumerecord.StragglerState{Before: before[:], After: change.after}
}

// adopt returns the change that a former owner's straggler has made with the message m of a work
// item, whose state is loaded. ok is false if the straggler has started from another state.
//
// The result of a member without states has no change. That message was handled before the
// partition got its states.
func (k *stateKeeper) adopt(item workItem, m *Message, result *consumerecord.StragglerState) (change *stateChange, ok bool) {
	if result == nil {
		return nil, true
	}
	change = k.beginChange(item, m)
	if change == nil || k.includes(item, m) || !bytes.Equal(change.forStraggler().Before, result.Before) {
		return nil, false
	}
	change.after = result.After
	return change, true
}

// markStored records that a batch has compared s, and has stored change at seq unless that is nil.
// The caller holds memberEnv.mu.
func (s *cachedState) markStored(seq uint64, change *stateChange) {
	s.verified = true
	if change != nil {
		s.stored = stateVersion{seq: seq, empty: len(change.after) == 0, seenAt: time.Now()}
	}
}
