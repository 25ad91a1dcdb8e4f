package status

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A baseline reads the records that were current at a past moment.
//
// A full recorder discards its oldest records, even those that are still current, such as the claim
// of a stable leader. The bucket has such a record until it is replaced. If it was replaced after
// the moment, neither has it, and that part of the past is unknown.
type baseline struct {
	bucket    *kv.Bucket
	moment    time.Time
	truncated bool       // the recorder covers the moment, but has discarded earlier records
	newer     []kv.Entry // current records of the keys that have none from before the moment
	bucketErr error      // why the bucket could not be read; the history must work without it
}

func (r *reader) newBaseline(ctx context.Context, moment time.Time) (*baseline, error) {
	oldest, err := r.bucket.History().First(ctx, ">")
	empty := errors.Is(err, kv.ErrNotRecorded) // all records may have expired
	if err != nil && !empty {
		return nil, err
	}
	truncated := empty || oldest.Seq > 1 && !moment.Before(oldest.Stored)
	return &baseline{bucket: r.bucket, moment: moment, truncated: truncated}, nil
}

// read returns the records of the keys that match the patterns, oldest first. If there are none, the
// error is [kv.ErrNotRecorded].
func (l *baseline) read(ctx context.Context, patterns ...string) ([]kv.Past, error) {
	recorded, err := l.bucket.History().Last(ctx, l.moment, patterns...)
	if !l.truncated || err != nil && !errors.Is(err, kv.ErrNotRecorded) {
		return recorded, err
	}

	current := make([][]kv.Entry, len(patterns))
	listErr := kv.Each(ctx, len(patterns), func(ctx context.Context, i int) (err error) {
		current[i], err = l.bucket.Bulk().List(ctx, patterns[i])
		return err
	})
	if listErr != nil {
		l.bucketErr = listErr
		return recorded, err
	}

	isRecorded := map[string]bool{}
	for _, p := range recorded {
		isRecorded[p.Key] = true
	}
	var discarded []kv.Past
	for _, e := range slices.Concat(current...) {
		switch {
		case isRecorded[e.Key]:
		case e.Stored.After(l.moment):
			l.newer = append(l.newer, e)
		default:
			discarded = append(discarded, kv.Past{Entry: e})
		}
	}
	if len(discarded) == 0 {
		return recorded, err
	}

	slices.SortFunc(discarded, func(a, b kv.Past) int { return cmp.Compare(a.Rev, b.Rev) })
	return append(discarded, recorded...), nil
}

// hadEnded reports whether a process without a known PID claim at the moment had ended so long
// before that its claim had expired. Otherwise the recorder has the claim that replaced it since.
func (l *baseline) hadEnded(ctx context.Context, pid string) (bool, error) {
	if !l.truncated || l.bucketErr != nil {
		return false, nil
	}

	first, err := l.bucket.History().First(ctx, bucketkey.PIDClaim(pid))
	if errors.Is(err, kv.ErrNotRecorded) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	claim, err := lease.ParsePID(first.Entry)
	return err == nil && claim.Held() && claim.Prev == "", nil
}

// unknownParts names the members, elections and groups whose state at the moment is lost.
func (l *baseline) unknownParts(ctx context.Context) ([]Unread, error) {
	if l.bucketErr != nil {
		return []Unread{{"older state", fmt.Sprintf("the history is full, and the bucket cannot be read: %v", l.bucketErr)}}, nil
	}

	parts := make([]Unread, len(l.newer))
	err := kv.Each(ctx, len(l.newer), func(ctx context.Context, i int) error {
		e := l.newer[i]
		part := partOf(e.Key)
		if part == "" || isFirstRecord(e) {
			return nil
		}
		first, err := l.bucket.History().First(ctx, e.Key)
		if err != nil && !errors.Is(err, kv.ErrNotRecorded) {
			return err
		}
		if !isFirstRecord(first.Entry) {
			parts[i] = Unread{part, "the history is full, and has discarded the last change before that time"}
		}
		return nil
	})

	parts = slices.DeleteFunc(parts, func(u Unread) bool { return u.Part == "" })
	slices.SortFunc(parts, func(a, b Unread) int { return strings.Compare(a.Part, b.Part) })
	return parts, err
}

// partOf names the part of a [Fabric] that a key describes, or returns "".
func partOf(key string) string {
	if key == bucketkey.View(bucketkey.MembersRoster) {
		return "members"
	}
	if name, ok := bucketkey.ElectionOf(key); ok {
		return "election " + printable(name)
	}
	if name, ok := bucketkey.GroupOf(key); ok {
		return "group " + printable(name)
	}
	return ""
}

// isFirstRecord reports whether e is the record with which an election or a view was created.
func isFirstRecord(e kv.Entry) bool {
	if bucketkey.IsElection(e.Key) {
		claim, err := lease.ParseClaim(e)
		return err == nil && claim.Held() && claim.Term == 1 && claim.Token == 0
	}
	view, err := roster.ParseView(e)
	return err == nil && view.Epoch == 1
}
