package values

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"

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

	lastFreed sync.Map // by key: the *parsedFreed that readFreed has found last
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

// get makes one attempt to read the current entry of a key of the bucket. If the key does not
// exist, the entry has a nil Value.
func (s *store) get(ctx context.Context, key string) (Entry, error) {
	absence, err := s.beginCurrentRead(ctx)
	var stored kv.Entry
	if err == nil {
		stored, err = s.bucket.Get(ctx, key)
	}
	switch {
	case errors.Is(err, kv.ErrNoBucket):
		return Entry{}, absence.ConfirmNoBucket()
	case err != nil:
		return Entry{}, err
	case stored.Rev == 0:
		return Entry{}, absence.Confirm(ctx)
	}

	found, err := s.existing(ctx, []kv.Entry{stored})
	if err != nil || len(found) == 0 {
		return Entry{}, err
	}
	return found[0], nil
}

// list makes one attempt to read the current entries whose keys begin with prefix.
func (s *store) list(ctx context.Context, prefix string) ([]Entry, error) {
	absence, err := s.beginCurrentRead(ctx)
	var keys []string
	if err == nil {
		keys, err = s.bucket.Keys(ctx, bucketkey.ValueSet(s.name))
	}
	if errors.Is(err, kv.ErrNoBucket) {
		return nil, absence.ConfirmNoBucket()
	}
	if err != nil {
		return nil, err
	}

	stored, err := s.bucket.GetAll(ctx, slices.DeleteFunc(keys, func(key string) bool {
		_, name, isValue := bucketkey.SplitSharedValue(key)
		return !isValue || !strings.HasPrefix(name, prefix)
	}))
	if err != nil {
		return nil, err
	}
	found, err := s.existing(ctx, stored)
	if err != nil {
		return nil, err
	}
	return found, absence.Confirm(ctx)
}

// beginCurrentRead makes sure that the next reads go to a server that still leads the bucket. It
// returns the check for their absences even if it fails.
func (s *store) beginCurrentRead(ctx context.Context) (kv.AbsenceCheck, error) {
	confirm := s.values.ConfirmLeader
	if s.passive {
		confirm = s.values.CheckMajority
	}
	err := confirm(ctx)
	return s.values.BeginRead(), err
}

// existing returns the entries of those records that are neither deleted nor obsolete.
func (s *store) existing(ctx context.Context, stored []kv.Entry) (found []Entry, err error) {
	freedByKey := map[string]*valuerecord.Freed{}
	for _, e := range stored {
		r, err := valuerecord.Parse(e)
		if err != nil {
			return nil, err
		}
		if !r.Exists {
			continue
		}

		freedKey := bucketkey.FreedValuesFor(e.Key)
		if freedByKey[freedKey] == nil {
			freedByKey[freedKey], err = s.readFreed(ctx, e.Key)
			if err != nil {
				return nil, err
			}
		}
		if !freedByKey[freedKey].IsObsolete(r) {
			found = append(found, entryOf(r, e.Rev))
		}
	}
	return found, nil
}

// readFreed reads the record that says whether the records of valueKey are obsolete. Call it after
// reading those, because a record can come back only after the result says so. It reads the pages
// only if the head has changed.
func (s *store) readFreed(ctx context.Context, valueKey string) (*valuerecord.Freed, error) {
	key := bucketkey.FreedValuesFor(valueKey)
	head, err := s.bucket.GetHead(ctx, key)
	if err != nil || head.Value == nil {
		return &valuerecord.Freed{}, err
	}
	if last, ok := s.lastFreed.Load(key); ok && len(head.Value) > 0 && bytes.HasPrefix(last.(*parsedFreed).stored, head.Value) {
		return last.(*parsedFreed).record, nil
	}

	e, err := s.bucket.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	freed, err := valuerecord.ParseFreed(e)
	if err == nil {
		s.lastFreed.Store(key, &parsedFreed{stored: e.Value, record: freed})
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
	freed, err := s.readFreed(ctx, head.Key)
	return err == nil && freed.IsObsolete(r)
}
