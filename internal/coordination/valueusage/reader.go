// Package valueusage counts the keys and bytes of each set of shared values, without fetching the
// values. It is for observers, such as status and "fabric-node value list".
package valueusage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/natsfabric/natsfabric/internal/coordination/record/valuerecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A Set is the usage of one set. Deleted keys do not count, because a full set frees them.
type Set struct {
	Name  string
	Keys  int
	Bytes int64 // of the values; their records take a third more, and about 300 bytes each
}

// A Reader reads the usage of a bucket's sets from the labels of their records. After the first
// call it reads only what has changed, so keep it between calls. It is safe for concurrent use.
type Reader struct {
	bucket *kv.Bucket
	labels *kv.BulkCache

	mu      sync.Mutex        // guards details
	details map[string]detail // by key, for the records that have no label
}

// A detail is what a record without a label contains: a value, or the bounds of freed keys.
type detail struct {
	rev     uint64 // at which the record was listed
	summary valuerecord.Summary
	freed   *valuerecord.Freed
}

// NewReader returns a reader. It does no I/O.
func NewReader(b *kv.Bucket) *Reader {
	return &Reader{bucket: b, labels: b.NewLabelCache(bucketkey.AllSharedValues), details: map[string]detail{}}
}

// Sets returns the sets that have a key, sorted by name. Without a bucket there are none.
func (r *Reader) Sets(ctx context.Context) ([]Set, error) {
	entries, err := r.labels.List(ctx)
	if errors.Is(err, kv.ErrNoBucket) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	details, err := r.readDetails(ctx, entries)
	if err != nil {
		return nil, fmt.Errorf("count the shared values: %w", err)
	}

	byName := map[string]Set{}
	for _, e := range entries {
		name, _, isValue := bucketkey.SplitSharedValue(e.Key)
		if !isValue || e.Foreign || names.Check("set", name) != nil {
			continue
		}
		summary, labeled := valuerecord.ParseLabel(e.Label)
		if !labeled {
			summary = details[e.Key].summary
		}
		freed := details[bucketkey.FreedValuesFor(e.Key)].freed
		if !summary.Exists || freed != nil && summary.Base < freed.Bound(e.Key) {
			continue
		}

		set := byName[name]
		byName[name] = Set{Name: name, Keys: set.Keys + 1, Bytes: set.Bytes + int64(summary.Size)}
	}

	var sets []Set
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		sets = append(sets, byName[name])
	}
	return sets, nil
}

// readDetails returns the details of the entries that have no label, by key. If it fails, the next
// call does not read again what this one has read.
func (r *Reader) readDetails(ctx context.Context, entries []kv.Entry) (map[string]detail, error) {
	var unread []kv.Entry
	current := map[string]detail{}
	r.mu.Lock()
	for _, e := range entries {
		if _, labeled := valuerecord.ParseLabel(e.Label); labeled || e.Foreign {
			continue
		}
		if d := r.details[e.Key]; d.rev == e.Rev {
			current[e.Key] = d
		} else {
			unread = append(unread, e)
		}
	}
	r.details = current
	r.mu.Unlock()

	err := kv.Each(ctx, len(unread), func(ctx context.Context, i int) error {
		d, err := r.readDetail(ctx, unread[i])
		if err != nil {
			return err
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		current[unread[i].Key] = d
		return nil
	})
	return current, err
}

func (r *Reader) readDetail(ctx context.Context, listed kv.Entry) (detail, error) {
	if _, _, isValue := bucketkey.SplitSharedValue(listed.Key); isValue {
		head, err := r.bucket.GetHead(ctx, listed.Key)
		return detail{rev: listed.Rev, summary: valuerecord.SummarizeHead(head)}, err
	}

	e, err := r.bucket.Get(ctx, listed.Key)
	freed, _ := valuerecord.ParseFreed(e) // doctor reports a foreign record
	return detail{rev: listed.Rev, freed: freed}, err
}
