package status

import (
	"context"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/consumerecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
)

// A memberLoss is what one member of a consumer group has reported about messages that were deleted unread.
type memberLoss struct {
	pid                string
	lost, possiblyLost uint64
	at                 time.Time
}

// addLosses adds the messages that the consumer groups can never handle, and their last resets. It leaves out what an
// operator has dismissed.
func (r *reader) addLosses(ctx context.Context, f *Fabric) error {
	keysOf := []func(group string) string{consumerecord.AuditKey, consumerecord.DismissalKey, consumerecord.ResetKey}
	caches := []*kv.BulkCache{r.bucket.Bulk().NewCache(consumerecord.AuditKey("*"), nil), r.records.dismissals, r.records.resets}
	found := make([][]kv.Entry, len(caches))
	err := kv.Each(ctx, len(caches), func(ctx context.Context, kind int) (err error) {
		var keys []string
		for _, s := range f.Streams {
			keys = append(keys, keysOf[kind](s.Group))
		}
		found[kind], err = caches[kind].Select(ctx, keys)
		return err
	})
	if err != nil {
		return err
	}
	byKey := map[string]kv.Entry{}
	for _, e := range slices.Concat(found...) {
		byKey[e.Key] = e
	}

	for i, s := range f.Streams {
		audit, reset := byKey[consumerecord.AuditKey(s.Group)], byKey[consumerecord.ResetKey(s.Group)]
		dismissal := consumerecord.ParseDismissal(byKey[consumerecord.DismissalKey(s.Group)].Value)
		f.Streams[i].addLosses(consumerecord.ParseAudit(audit.Value), dismissal)
		if r := consumerecord.ParseReset(reset.Value); r.ID != dismissal.ResetID && names.CheckPID(r.PID) == nil {
			f.Streams[i].LastReset = &StreamReset{Sequence: r.Seq + 1, By: fabric.PID(r.PID), Time: reset.Stored.UTC(), Incomplete: r.Incomplete}
			f.Streams[i].resetRev = reset.Rev
		}
	}
	return nil
}

func (s *Stream) addLosses(audit consumerecord.Audit, dismissal consumerecord.Dismissal) {
	if s.deleted {
		return
	}
	if audit.Invalid > dismissal.Invalid {
		s.InvalidPartition, s.LastInvalidPartition = audit.Invalid-dismissal.Invalid, audit.LastInvalid
		s.WrongPartition = min(audit.Wrong-min(audit.Wrong, dismissal.Wrong), s.InvalidPartition)
	}
	for _, m := range s.memberLosses {
		if !dismissal.IncludesLoss(m.pid, m.at) {
			s.Lost, s.PossiblyLost, s.LastLoss = max(s.Lost, m.lost), max(s.PossiblyLost, m.possiblyLost), newest(s.LastLoss, m.at)
		}
	}
}
