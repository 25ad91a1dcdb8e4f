package kv

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// ErrNoHistory means that the bucket has no history stream.
var ErrNoHistory = errors.New("the bucket has no history")

// ErrNotRecorded means that the history has no records of the requested time.
var ErrNotRecorded = errors.New("nothing is recorded of that time")

// A Past is a record from the history. Rev is the revision that the record had in the bucket.
// Stored is the time when it was written.
type Past struct {
	Entry
	Seq uint64 // its sequence number in the history
	// Delayed is set if the history copied the record late. Stored is then the writer's estimate.
	// Searches by time use the time of the copy, so they find such a record after its Stored.
	Delayed bool
	// Moved is set if the record is only the copy of an earlier one, which a move has made.
	Moved bool

	pagesHeader string // names the pages of the record, if it has any
}

// recordBatch is how many records After requests at once.
const recordBatch = 256

// maxMultiLast is how many keys the server returns for one multi_last request.
const maxMultiLast = 1024

// errTooManyKeys means that more than maxMultiLast keys match a request.
var errTooManyKeys = errors.New("too many keys at once")

// Last reads the newest record that each key had at a moment. The keys may be patterns. If more than
// maxMultiLast keys match, Last finds only those that the bucket still has.
func (h *History) Last(ctx context.Context, at time.Time, keys ...string) ([]Past, error) {
	all, err := h.lastOf(ctx, at, keys)
	if errors.Is(err, errTooManyKeys) {
		var names []string
		for _, key := range keys {
			if !strings.ContainsAny(key, "*>") {
				names = append(names, key)
				continue
			}
			l, err := h.b.keys(ctx, key)
			if err != nil {
				return nil, err
			}
			names = append(names, l.keys...)
		}
		err = ErrNotRecorded
		for part := range slices.Chunk(names, maxMultiLast) {
			some, partErr := h.lastOf(ctx, at, part)
			if errors.Is(partErr, ErrNotRecorded) {
				continue
			}
			if err = partErr; err != nil {
				break
			}
			all = append(all, some...)
		}
		slices.SortFunc(all, func(a, b Past) int { return cmp.Compare(a.Seq, b.Seq) })
	}
	if err != nil {
		return nil, err
	}
	return all, h.joinPages(ctx, all)
}

func (h *History) lastOf(ctx context.Context, at time.Time, keys []string) ([]Past, error) {
	req := struct {
		Last []string  `json:"multi_last"`
		UpTo time.Time `json:"up_to_time"`
	}{UpTo: at.UTC()}
	for _, key := range keys {
		req.Last = append(req.Last, h.b.subjectOf(key))
	}
	all, err := h.read(ctx, req)
	// For a time before the first record, nats-server 2.11.0 to 2.11.3 answer with the newest records.
	if slices.ContainsFunc(all, func(p Past) bool { return p.Stored.After(at) }) {
		return nil, ErrNotRecorded
	}
	return all, err
}

// After reads the next records, beginning with the number seq, or at the time since if seq is 0. If it
// returns no records, there are no more.
func (h *History) After(ctx context.Context, seq uint64, since time.Time) ([]Past, error) {
	return h.AfterOf(ctx, ">", seq, since)
}

// AfterOf is After for the keys that match pattern.
func (h *History) AfterOf(ctx context.Context, pattern string, seq uint64, since time.Time) ([]Past, error) {
	req := struct {
		Batch int        `json:"batch"`
		Match string     `json:"next_by_subj"`
		Seq   uint64     `json:"seq,omitempty"`
		Start *time.Time `json:"start_time,omitempty"`
	}{Batch: recordBatch, Match: h.b.subjectOf(pattern), Seq: seq}
	if seq == 0 {
		req.Start = new(since.UTC())
	}
	for {
		all, err := h.read(ctx, req)
		if errors.Is(err, ErrNotRecorded) || err == nil && len(all) == 0 {
			return nil, nil
		}
		if err != nil {
			return nil, err
		}
		req.Seq, req.Start = all[len(all)-1].Seq+1, nil
		all = slices.DeleteFunc(all, func(p Past) bool { return bucketkey.IsPage(p.Key) })
		if len(all) > 0 {
			return all, h.joinPages(ctx, all)
		}
	}
}

// First reads the oldest record that the history still has of the keys that match pattern.
// If there is none, the error is [ErrNotRecorded].
func (h *History) First(ctx context.Context, pattern string) (Past, error) {
	found, err := h.read(ctx, struct {
		Batch int    `json:"batch"`
		Match string `json:"next_by_subj"`
		Seq   uint64 `json:"seq"`
	}{Batch: 1, Match: h.b.subjectOf(pattern), Seq: 1})
	if len(found) == 0 {
		return Past{}, cmp.Or(err, ErrNotRecorded)
	}
	err = h.joinPages(ctx, found)
	return found[0], err
}

// joinPages completes the records that have pages. If the history does not have all pages of a
// record, the record counts as deleted.
func (h *History) joinPages(ctx context.Context, all []Past) error {
	return Each(ctx, len(all), func(ctx context.Context, i int) error {
		p := &all[i]
		if p.pagesHeader == "" {
			return nil
		}
		s, ok := parsePageSet(p.Key, p.pagesHeader)
		if !ok {
			p.Value = nil
			return nil
		}
		found, err := h.read(ctx, struct {
			Last []string `json:"multi_last"`
			UpTo uint64   `json:"up_to_seq"`
		}{[]string{h.b.subjectOf(s.keys().All())}, p.Seq})
		if err != nil && !errors.Is(err, ErrNotRecorded) {
			return err
		}
		pages := make([][]byte, s.count)
		for i := range pages {
			if at := slices.IndexFunc(found, func(f Past) bool { return f.Key == s.pageKey(i+1) }); at >= 0 {
				pages[i] = found[at].Value
			}
		}
		p.Entry, err = s.join(p.Entry, pages)
		if err != nil {
			p.Value = nil
		}
		return nil
	})
}

// read sends the direct get req to the history, which replies with one message for each record and
// a final status message. It retries only if [WithReadTimeout] has set a timeout.
func (h *History) read(ctx context.Context, req any) (all []Past, err error) {
	deadline := time.Now().Add(readTimeoutOf(ctx))
	for limit := 2 * minRequestTimeout; ; limit = min(2*limit, maxRequestTimeout, time.Until(deadline)) {
		all, err = h.readOnce(ctx, req, limit)
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil || !time.Now().Before(deadline) {
			return all, err
		}
	}
}

// readOnce is one attempt of read. limit is the timeout of each message.
func (h *History) readOnce(ctx context.Context, req any, limit time.Duration) (all []Past, err error) {
	data, err := json.Marshal(req)
	if err != nil {
		return nil, err
	}
	subject := h.b.api + verbDirect + h.stream
	inbox := h.b.nc.NewInbox()
	sub, err := h.b.nc.SubscribeSync(inbox)
	if err != nil {
		return nil, err
	}
	defer sub.Unsubscribe()
	if err := h.b.nc.PublishRequest(subject, inbox, data); err != nil {
		return nil, err
	}
	for {
		try, cancel := context.WithTimeout(ctx, limit)
		m, err := sub.NextMsgWithContext(try)
		cancel()
		if err != nil {
			if h.b.cfg.Denied != nil {
				if denied := h.b.cfg.Denied(subject); denied != nil {
					return nil, denied
				}
			}
			if errors.Is(err, nats.ErrNoResponders) {
				err = ErrNoHistory
			}
			return nil, fmt.Errorf("read the history of %s: %w", h.b.cfg.Name, err)
		}
		switch code := m.Header.Get("Status"); code {
		case "":
			all = append(all, h.parsePast(m))
		case "204": // the end of the answer
			return all, nil
		case "404":
			return nil, ErrNotRecorded
		case "413":
			return nil, errTooManyKeys
		case "503":
			return nil, ErrNoHistory
		default:
			return nil, fmt.Errorf("read the history of %s: %s %s", h.b.cfg.Name, code, m.Header.Get("Description"))
		}
	}
}

// parsePast parses one record. Its header Nats-Stream-Source has the revision that it had in the bucket:
// "<stream> <revision> ...".
func (h *History) parsePast(m *nats.Msg) (p Past) {
	p.Key = h.b.keyOf(lastValue(m.Header, "Nats-Subject"))
	p.Seq, _ = strconv.ParseUint(lastValue(m.Header, "Nats-Sequence"), 10, 64)
	p.Stored, _ = time.Parse(time.RFC3339Nano, lastValue(m.Header, "Nats-Time-Stamp"))
	p.Stored, p.Delayed = writeTime(m.Header, p.Stored)
	if source := strings.Fields(lastValue(m.Header, "Nats-Stream-Source")); len(source) > 1 {
		p.Rev, _ = strconv.ParseUint(source[1], 10, 64)
	}
	p.Moved = m.Header[headerMoved] != nil
	if !isDeleteMarker(m.Header) {
		p.Value, p.pagesHeader = m.Data, m.Header.Get(headerPages)
	}
	if len(m.Header["Nats-Stream"]) > 1 { // a forged record: see forged_record.go
		p.Value, p.pagesHeader = []byte{}, ""
	}
	return p
}
