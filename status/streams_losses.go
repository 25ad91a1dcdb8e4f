package status

import (
	"context"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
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
	var keys []string
	for _, s := range f.Streams {
		keys = append(keys, consumerecord.AuditKey(s.Group), consumerecord.DismissalKey(s.Group), consumerecord.ResetKey(s.Group))
	}
	entries, err := r.bucket.Bulk().Get(ctx, keys, consumerecord.AuditKey("*"), consumerecord.DismissalKey("*"), consumerecord.ResetKey("*"))
	if err != nil {
		return err
	}
	for i := range f.Streams {
		audit, dismissal, reset := entries[3*i], consumerecord.ParseDismissal(entries[3*i+1].Value), entries[3*i+2]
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
