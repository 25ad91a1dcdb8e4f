// Package valuestore manages the part of the bucket that a set of shared values takes. It keeps the
// set within the limits that protect leases, frees its deleted keys, and hides the records that a
// crash of the server brings back afterwards. docs/internals/decisions/values.md has the reasons.
package valuestore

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

// A Store is one node's handle on the records of one set. It is safe for concurrent use.
type Store struct {
	Name    string
	Bucket  *kv.Bucket
	Values  *kv.ValueStore
	Room    *Room
	Passive bool // the node may not write

	lastFreed atomic.Pointer[parsedFreed] // nil until ReadFreed has found a record
}

// New returns the store of a set. It does no I/O.
func New(session *lease.Session, name string) *Store {
	node, _ := session.Shared("values", func() (*nodeState, error) { // the function does not fail
		return &nodeState{values: kv.NewValueStore(session.Bucket()), growth: make(chan struct{}, 1)}, nil
	})
	state, _ := session.State()

	s := &Store{Name: name, Bucket: session.Bucket(), Values: node.values, Passive: errors.Is(state.Err, lease.ErrPassive)}
	s.Room = &Room{store: s, session: session, growth: node.growth, spare: &node.spare}
	return s
}

type parsedFreed struct {
	stored []byte
	record *valuerecord.Freed
}

// Context returns the context that all reads of the set must have.
func (s *Store) Context(ctx context.Context) context.Context {
	return kv.WithObsolete(ctx, s.isObsoleteHead)
}

// A Value is a record that exists, and its revision in the bucket.
type Value struct {
	Record valuerecord.Record
	Rev    uint64
}

// ReadCurrent makes one attempt to read the keys that findKeys returns, from a server that still
// leads the bucket. It leaves out those that do not exist.
func (s *Store) ReadCurrent(ctx context.Context, findKeys func(context.Context) ([]string, error)) ([]Value, error) {
	confirm := s.Values.ConfirmLeader
	if s.Passive {
		confirm = s.Values.CheckMajority
	}
	if err := confirm(ctx); err != nil {
		return nil, err
	}

	keys, err := findKeys(ctx)
	if err != nil {
		return nil, err
	}
	stored, err := s.Bucket.GetAll(ctx, keys)
	if err != nil {
		return nil, err
	}
	freed, err := s.ReadFreed(ctx)
	if err != nil {
		return nil, err
	}

	var found []Value
	for _, e := range stored {
		r, err := valuerecord.Parse(e)
		if err != nil {
			return nil, err
		}
		if r.Exists && !freed.IsObsolete(r) {
			found = append(found, Value{Record: r, Rev: e.Rev})
		}
	}
	return found, nil
}

// ReadFreed reads which records are obsolete. Call it after reading those records, because a record
// can come back only after the result says so. It reads the pages only if the head has changed.
func (s *Store) ReadFreed(ctx context.Context) (*valuerecord.Freed, error) {
	key := bucketkey.FreedValues(s.Name)
	head, err := s.Bucket.GetHead(ctx, key)
	if err != nil || head.Value == nil {
		return &valuerecord.Freed{}, err
	}
	if last := s.lastFreed.Load(); last != nil && len(head.Value) > 0 && bytes.HasPrefix(last.stored, head.Value) {
		return last.record, nil
	}

	e, err := s.Bucket.Get(ctx, key)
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
func (s *Store) isObsoleteHead(ctx context.Context, head kv.Entry) bool {
	r, ok := valuerecord.ParseHead(head)
	if !ok {
		return false
	}
	freed, err := s.ReadFreed(ctx)
	return err == nil && freed.IsObsolete(r)
}
