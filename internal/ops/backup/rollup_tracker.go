package backup

import (
	"context"
	"slices"
	"strings"

	"github.com/natsfabric/natsfabric/internal/base/progress"
	"github.com/natsfabric/natsfabric/internal/nats/streamcopy"
)

// The values of the header Nats-Rollup.
const (
	rollupSubject = "sub"
	rollupAll     = "all"
)

// rollupOf returns what m rolls up, or "".
func rollupOf(m streamcopy.Message) string {
	return strings.ToLower(headerValue(m.Header, "Nats-Rollup"))
}

// A rollupTracker finds out which rollups in the copy of a stream a restore must apply.
//
// A rollup that arrives during the backup always counts. An older one has normally removed its
// messages before they could be copied. If the copy has such a message anyway, there are two
// possible causes. Either a replica that lagged has delivered the message, or the stream ignored
// the rollup, as a mirror or a stream with sources does while it does not allow rollups. Only the
// leader can tell them apart.
type rollupTracker struct {
	firstEnd      uint64            // the stream's last sequence when its copy began
	last          uint64            // the last sequence in the copy, up to firstEnd
	lastBySubject map[string]uint64 // the same for each subject
	doubtful      []doubtfulRollup  // in order
}

// A doubtfulRollup is older than the backup, but covers a message of the copy.
type doubtfulRollup struct{ seq, coveredSeq uint64 }

// newRollupTracker returns nil if s cannot have rollups that matter. The fabric's own bucket has
// none, and a queue keeps its removed messages on purpose.
func newRollupTracker(s *Stream, isBucket bool, lastSeq uint64) *rollupTracker {
	if !s.allowsRollups() || isBucket || s.Config.IsQueue() {
		return nil
	}
	return &rollupTracker{firstEnd: lastSeq, lastBySubject: map[string]uint64{}}
}

// noteCopied records that the copy has m. t may be nil.
func (t *rollupTracker) noteCopied(m streamcopy.Message) {
	if t == nil || m.Seq > t.firstEnd {
		return
	}

	var covered uint64
	switch rollupOf(m) {
	case rollupSubject:
		covered = t.lastBySubject[m.Subject]
	case rollupAll:
		covered = t.last
	}
	if covered != 0 {
		t.doubtful = append(t.doubtful, doubtfulRollup{seq: m.Seq, coveredSeq: covered})
	}

	t.last = m.Seq
	t.lastBySubject[strings.Clone(m.Subject)] = m.Seq
}

// firstEffective returns the sequence after the last rollup that the stream has ignored, or 1 if it
// has ignored none. The copy must have reached firstEnd.
func (t *rollupTracker) firstEffective(ctx context.Context, c streamcopy.Client, stream string) (uint64, error) {
	for _, rollup := range slices.Backward(t.doubtful) {
		m, err := c.NextMessage(ctx, stream, rollup.coveredSeq)
		if err != nil {
			return 0, err
		}
		if m.Seq == rollup.coveredSeq {
			return rollup.seq + 1, nil
		}
		progress.Report(ctx)
	}
	return 1, nil
}
