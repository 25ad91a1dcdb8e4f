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
	firstEnd uint64           // the stream's last sequence when its copy began
	subjects map[string]bool  // of the copied messages up to firstEnd
	doubtful []doubtfulRollup // in order
}

// A doubtfulRollup is older than the backup, but covers a message of the copy.
type doubtfulRollup struct {
	seq    uint64
	filter string // matches the subjects that the rollup covers
}

// newRollupTracker returns nil if s cannot have rollups that matter. The fabric's own bucket has
// none, and a queue keeps its removed messages on purpose.
func newRollupTracker(s *Stream, isBucket bool, lastSeq uint64) *rollupTracker {
	if !s.allowsRollups() || isBucket || s.Config.IsQueue() {
		return nil
	}
	return &rollupTracker{firstEnd: lastSeq, subjects: map[string]bool{}}
}

// noteCopied records that the copy has m. t may be nil.
func (t *rollupTracker) noteCopied(m streamcopy.Message) {
	if t == nil || m.Seq > t.firstEnd {
		return
	}

	subject := strings.Clone(m.Subject) // which must not keep the whole message in memory
	switch rollup := rollupOf(m); {
	case rollup == rollupSubject && t.subjects[subject]:
		t.doubtful = append(t.doubtful, doubtfulRollup{seq: m.Seq, filter: subject})
	case rollup == rollupAll && len(t.subjects) > 0:
		t.doubtful = append(t.doubtful, doubtfulRollup{seq: m.Seq, filter: ">"})
	}
	t.subjects[subject] = true
}

// firstEffective returns the sequence after the last rollup that s has ignored, or 1 if it has
// ignored none. The copy must have reached firstEnd.
func (t *rollupTracker) firstEffective(ctx context.Context, c streamcopy.Client, s *Stream) (uint64, error) {
	for _, rollup := range slices.Backward(t.doubtful) {
		oldest, err := t.readOldest(ctx, c, s, rollup.filter)
		if err != nil {
			return 0, err
		}
		if oldest != 0 && oldest < rollup.seq {
			return rollup.seq + 1, nil
		}
		progress.Report(ctx)
	}
	return 1, nil
}

// readOldest returns the first sequence of s that matches filter, or 0. Like fetchConfirmed, it
// believes that there is none only after a second reply.
func (t *rollupTracker) readOldest(ctx context.Context, c streamcopy.Client, s *Stream, filter string) (uint64, error) {
	m, err := c.FirstMessage(ctx, s.Name, filter)
	if err != nil || m.Seq != 0 {
		return m.Seq, err
	}
	if _, err := readCurrentInfo(ctx, c, s, t.firstEnd); err != nil {
		return 0, err
	}
	m, err = c.FirstMessage(ctx, s.Name, filter)
	return m.Seq, err
}
