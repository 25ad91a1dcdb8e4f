package kv

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A BulkReader fetches thousands of records with a few requests, through a temporary consumer. It
// is only for observers: any replica may serve it, and no role's permissions include it. So no
// decision about a lease may depend on it, and each use falls back to reading key by key.
//
// The markers of deleted names stay, and a request for each would make monitoring time out. A
// batched direct get would need allow_direct, which lets any replica serve all reads.
type BulkReader struct {
	b          *Bucket
	labelsOnly bool                      // see NewLabelCache
	retryAt    atomic.Pointer[time.Time] // no bulk read is tried before then; nil if none has failed
}

// Bulk returns the bucket's reader for observers.
func (b *Bucket) Bulk() *BulkReader { return b.bulk }

const (
	// minBulkRecords is the fewest records that are worth a consumer, whose creation is a write to
	// the metadata of a cluster.
	minBulkRecords = 64
	// bulkRecordsPerGet is how many records of a bulk read are taken to cost as much as one request.
	bulkRecordsPerGet = 20
	// maxObserverReads is how many requests an observer has in flight when it reads key by key.
	maxObserverReads = 16 * maxParallel
	// After a bulk read has failed, a handle reads key by key for bulkRetryDelay. After a denial it
	// waits for deniedBulkRetryDelay, because the server logs each one.
	bulkRetryDelay       = 10 * time.Second
	deniedBulkRetryDelay = 24 * time.Hour
)

// List is [Bucket.List] for observers. The entries are sorted by key.
func (r *BulkReader) List(ctx context.Context, pattern string) ([]Entry, error) {
	return r.NewCache(pattern, nil).List(ctx)
}

// Sample is [BulkReader.List] at a bounded cost: that of limit requests. unread is the number of
// keys that it has left out. Successive calls read the same sample.
func (r *BulkReader) Sample(ctx context.Context, pattern string, limit int) (entries []Entry, unread int, err error) {
	count, err := r.b.countKeys(ctx, pattern)
	if err != nil || count.Total == 0 {
		return nil, 0, err
	}

	if count.Total >= minBulkRecords && count.Total/bulkRecordsPerGet <= limit {
		byKey := map[string]Entry{}
		if _, done := r.read(ctx, pattern, 0, count.State.Last, func(e Entry) { byKey[e.Key] = e }); done {
			return sortedRecords(slices.Collect(maps.Values(byKey))), 0, nil
		}
	}

	l, err := r.b.keys(ctx, pattern)
	if err != nil {
		return nil, 0, err
	}
	slices.Sort(l.keys)
	sample := l.keys[:min(len(l.keys), limit)]
	entries, err = r.b.GetAll(ctx, sample)
	return sortedRecords(entries), len(l.keys) - len(sample), err
}

// Get is [Bucket.GetAll] for observers. It reads each of patterns in bulk if that is cheaper than
// a request for each of the keys that match it. The only wildcard in patterns is "*".
func (r *BulkReader) Get(ctx context.Context, keys []string, patterns ...string) ([]Entry, error) {
	byKey := make(map[string]Entry, len(keys))
	for _, pattern := range patterns {
		found, err := r.getMatching(ctx, keys, pattern)
		if err != nil {
			return nil, err
		}
		maps.Copy(byKey, found)
	}

	entries := make([]Entry, len(keys))
	err := eachLimited(ctx, len(keys), maxObserverReads, func(ctx context.Context, i int) (err error) {
		e, found := byKey[keys[i]]
		if !found {
			e, err = r.b.Get(ctx, keys[i])
		}
		entries[i] = e
		return err
	})
	if err != nil {
		return nil, err
	}
	return entries, nil
}

// getMatching reads those of keys that match pattern in bulk. It returns nil if they are to be read
// one by one instead.
func (r *BulkReader) getMatching(ctx context.Context, keys []string, pattern string) (map[string]Entry, error) {
	tokens := strings.Split(pattern, ".")
	matches := func(want, got string) bool { return want == "*" || want == got }
	wanted := map[string]Entry{}
	for _, key := range keys {
		if slices.EqualFunc(tokens, strings.Split(key, "."), matches) {
			wanted[key] = Entry{Key: key, Seen: time.Now()}
		}
	}
	if len(wanted) < minBulkRecords {
		return nil, nil
	}

	count, err := r.b.countKeys(ctx, pattern)
	if err != nil || count.Total/bulkRecordsPerGet > len(wanted) {
		return nil, err
	}
	if count.Total == 0 {
		return wanted, nil
	}

	keep := func(e Entry) {
		if _, ok := wanted[e.Key]; ok {
			wanted[e.Key] = e
		}
	}
	if _, done := r.read(ctx, pattern, 0, count.State.Last, keep); !done {
		return nil, nil
	}
	return wanted, nil
}

// read calls visit with the records and delete markers that match pattern, from the revision
// first on. A later call for the same key has a newer record. last is a recent revision of the
// bucket. Unless done is set, records after the revision reached are missing, and the caller must
// read key by key.
func (r *BulkReader) read(ctx context.Context, pattern string, first, last uint64, visit func(Entry)) (reached uint64, done bool) {
	reached = max(first, 1) - 1
	if retryAt := r.retryAt.Load(); retryAt != nil && time.Now().Before(*retryAt) {
		return reached, false
	}

	heads := map[string]pagedHead{}
	err := r.consume(ctx, pattern, first, last, func(e Entry, h nats.Header) {
		reached = e.Rev
		switch line := h.Get(headerPages); {
		case bucketkey.IsPage(e.Key):
		case line != "" && e.Value != nil && !e.Foreign && !r.labelsOnly:
			heads[e.Key] = pagedHead{e, line}
		default:
			delete(heads, e.Key)
			visit(e)
		}
	})
	if err == nil {
		err = r.joinHeads(ctx, pattern, first, last, heads, visit)
	}
	if err == nil {
		return reached, true
	}

	for _, head := range heads {
		reached = min(reached, head.Rev-1)
	}
	if ctx.Err() == nil {
		r.suspend(err)
	}
	return reached, false
}

// suspend makes the handle read key by key for a while, because a bulk read has failed.
func (r *BulkReader) suspend(err error) {
	delay := bulkRetryDelay
	if errors.Is(err, ErrPermission) {
		delay = deniedBulkRetryDelay
	}
	r.retryAt.Store(new(time.Now().Add(delay)))
	r.b.logger.Debug("cannot read in bulk: reading key by key", "err", err)
}

// A pagedHead is a record whose pages have not been read yet.
type pagedHead struct {
	Entry
	pagesHeader string
}

// joinHeads calls visit with the whole record of each head. The other arguments are those of read.
func (r *BulkReader) joinHeads(ctx context.Context, pattern string, first, last uint64, heads map[string]pagedHead, visit func(Entry)) error {
	pages := map[string][]byte{}
	if 2*len(heads) >= minBulkRecords { // each would take at least two requests
		keep := func(e Entry, _ nats.Header) { pages[e.Key] = e.Value }
		if err := r.consume(ctx, bucketkey.PagesOf(pattern), first, last, keep); err != nil {
			return err
		}
	}

	var incomplete []string
	for key, head := range heads {
		e, err := head.join(pages)
		if err != nil {
			incomplete = append(incomplete, key)
			continue
		}
		visit(e)
	}

	entries, err := r.b.GetAll(ctx, incomplete)
	for _, e := range entries {
		visit(e)
	}
	return err
}

// join returns the whole record. byKey has the values of pages.
func (h pagedHead) join(byKey map[string][]byte) (Entry, error) {
	s, ok := parsePageSet(h.Key, h.pagesHeader)
	if !ok {
		return Entry{}, errTorn
	}
	pages := make([][]byte, s.count)
	for i := range pages {
		pages[i] = byKey[s.pageKey(i+1)]
	}
	return s.join(h.Entry, pages)
}

// sortedRecords removes the absent keys from entries, and sorts the rest by key.
func sortedRecords(entries []Entry) []Entry {
	entries = slices.DeleteFunc(entries, func(e Entry) bool { return e.Value == nil })
	slices.SortFunc(entries, func(a, b Entry) int { return strings.Compare(a.Key, b.Key) })
	return entries
}
