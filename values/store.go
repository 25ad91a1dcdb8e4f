package values

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/record/valuerecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// nodeState is what all sets of one node share.
type nodeState struct {
	values *kv.ValueStore
	growth chan struct{} // capacity 1: full from a check of the bucket's size until its write ends
	spare  allowance
}

// A store is one node's handle on the records of one set. It hides the records that a crash of the
// server brings back after their keys were freed. It is safe for concurrent use.
type store struct {
	name    string
	bucket  *kv.Bucket
	values  *kv.ValueStore
	room    *room
	passive bool // the node may not write

	lastFreed atomic.Pointer[parsedFreed] // nil until readFreed has found a record
}

// newStore returns the store of a set. It does no I/O.
func newStore(session *lease.Session, name string) *store {
	node, _ := session.Shared("values", func() (*nodeState, error) { // the function does not fail
		return &nodeState{values: kv.NewValueStore(session.Bucket()), growth: make(chan struct{}, 1)}, nil
	})
	state, _ := session.State()

	s := &store{name: name, bucket: session.Bucket(), values: node.values, passive: errors.Is(state.Err, lease.ErrPassive)}
	s.room = &room{store: s, session: session, growth: node.growth, spare: &node.spare}
	return s
}

type parsedFreed struct {
	stored []byte
	record *valuerecord.Freed
}

// readContext returns the context that all reads of the set must have.
func (s *store) readContext(ctx context.Context) context.Context {
	return kv.WithObsolete(ctx, s.isObsoleteHead)
}

// readCurrent makes one attempt to read the keys that findKeys returns, from a server that still
// leads the bucket. It leaves out those that do not exist.
func (s *store) readCurrent(ctx context.Context, findKeys func(context.Context) ([]string, error)) ([]Entry, error) {
	confirm := s.values.ConfirmLeader
	if s.passive {
		confirm = s.values.CheckMajority
	}
	if err := confirm(ctx); err != nil {
		return nil, err
	}

	keys, err := findKeys(ctx)
	if err != nil {
		return nil, err
	}
	stored, err := s.bucket.GetAll(ctx, keys)
	if err != nil {
		return nil, err
	}
	freed, err := s.readFreed(ctx)
	if err != nil {
		return nil, err
	}

	var found []Entry
	for _, e := range stored {
		r, err := valuerecord.Parse(e)
		if err != nil {
			return nil, err
		}
		if r.Exists && !freed.IsObsolete(r) {
			found = append(found, entryOf(r, e.Rev))
		}
	}
	return found, nil
}

// readFreed reads which records are obsolete. Call it after reading those records, because a record
// can come back only after the result says so. It reads the pages only if the head has changed.
func (s *store) readFreed(ctx context.Context) (*valuerecord.Freed, error) {
	key := bucketkey.FreedValues(s.name)
	head, err := s.bucket.GetHead(ctx, key)
	if err != nil || head.Value == nil {
		return &valuerecord.Freed{}, err
	}
	if last := s.lastFreed.Load(); last != nil && len(head.Value) > 0 && bytes.HasPrefix(last.stored, head.Value) {
		return last.record, nil
	}

	e, err := s.bucket.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	freed, err := valuerecord.ParseFreed(e)
	if err == nil {
		s.lastFreed.Store(&parsedFreed{stored: e.Value, record: freed})
	}
	return freed, err
}

// isObsoleteHead recognizes a long value that a crash has brought back without its pages. Each new
// process would otherwise wait for them.
func (s *store) isObsoleteHead(ctx context.Context, head kv.Entry) bool {
	r, ok := valuerecord.ParseHead(head)
	if !ok {
		return false
	}
	freed, err := s.readFreed(ctx)
	return err == nil && freed.IsObsolete(r)
}
