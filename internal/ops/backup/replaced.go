package backup

import (
	"context"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/progress"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
)

// The copy of a stream has messages that later ones have replaced during the backup. A restore must
// leave those out: the server applies no rollup then, and skips a message whose TTL has passed,
// such as the marker of a deleted key. The value before the marker would come back.

// A rollupIndex says which messages of a copy a later rollup has removed. The zero value has none.
type rollupIndex struct {
	all       uint64            // the last rollup of the whole stream
	bySubject map[string]uint64 // the last rollup of each subject
}

// covers reports whether a rollup has removed m.
func (x rollupIndex) covers(m streamcopy.Message) bool {
	return m.Seq < x.all || m.Seq < x.bySubject[m.Subject]
}

// findRollups reads the messages of s, if it can have rollups that count.
func (f *File) findRollups(ctx context.Context, s *Stream) (x rollupIndex, err error) {
	if s.RollupSeq == 0 {
		return x, nil
	}
	x.bySubject = map[string]uint64{}
	err = f.readMessages(s, func(m streamcopy.Message) error {
		progress.Report(ctx)
		if m.Seq < s.RollupSeq {
			return ctx.Err()
		}
		switch rollupOf(m) {
		case rollupSubject:
			x.bySubject[m.Subject] = m.Seq
		case rollupAll:
			x.all = m.Seq
		}
		return ctx.Err()
	})
	return x, err
}

// A subjectLimiter repeats what max_msgs_per_subject has done to the messages of a stream.
type subjectLimiter struct {
	limit int // 0 if the limiter has nothing to do
	kept  map[string][]keptMessage
}

type keptMessage struct {
	seq    uint64
	size   int64
	expiry time.Time // by its own TTL; zero if it has none
}

func newSubjectLimiter(s *Stream) *subjectLimiter {
	l := &subjectLimiter{kept: map[string][]keptMessage{}}
	limit := s.Config.Int("max_msgs_per_subject")
	// Without TTLs, the restoring server gets all messages, and applies a higher limit itself.
	mayPushOut := s.allowsTTLs() && s.Config["discard_new_per_subject"] != true
	if !s.Config.IsQueue() && (limit == 1 || limit > 1 && mayPushOut) {
		l.limit = int(limit)
	}
	return l
}

// add takes the next message, and returns the one that it has pushed out, if any.
func (l *subjectLimiter) add(m streamcopy.Message, size int64) (old keptMessage, replaced bool) {
	if l.limit == 0 {
		return old, false
	}
	list := l.kept[m.Subject]
	if len(list) == l.limit {
		// A message whose TTL had passed has made room, although it may not be the oldest.
		i := max(0, slices.IndexFunc(list, func(k keptMessage) bool { return !k.expiry.IsZero() && k.expiry.Before(m.Time) }))
		old, replaced = list[i], true
		list = slices.Delete(list, i, i+1)
	}

	next := keptMessage{seq: m.Seq, size: size}
	if ttl, _ := ownTTL(m); ttl > 0 {
		next.expiry = m.Time.Add(ttl)
	}
	l.kept[m.Subject] = append(list, next)
	return old, replaced
}
