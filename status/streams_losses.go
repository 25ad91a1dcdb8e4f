package status

import (
	"context"
	"encoding/json"
	"time"

	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// A memberLoss is what one member of a consumer group has reported about messages that were deleted unread.
type memberLoss struct {
	pid                string
	lost, possiblyLost uint64
	at                 time.Time
}

// addLosses adds the messages that the consumer groups can never handle, except those that an operator has dismissed.
func (r *reader) addLosses(ctx context.Context, f *Fabric) error {
	var keys []string
	for _, s := range f.Streams {
		keys = append(keys, lease.KeyValue(s.Group, wire.ValueAudit), lease.KeyValue(s.Group, wire.ValueDismissal))
	}
	entries, err := r.bucket.GetAll(ctx, keys)
	if err != nil {
		return err
	}
	for i := range f.Streams {
		var audit wire.Audit
		var dismissal wire.Dismissal
		_ = json.Unmarshal(entries[2*i].Value, &audit) // most groups have neither record
		_ = json.Unmarshal(entries[2*i+1].Value, &dismissal)
		f.Streams[i].addLosses(audit, dismissal)
	}
	return nil
}

func (s *Stream) addLosses(audit wire.Audit, dismissal wire.Dismissal) {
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
