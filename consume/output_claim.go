package consume

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/natsfabric/natsfabric/internal/lease"
)

// An outputClaim records in the bucket which progress subjects a group uses. With it, Join can refuse a second group on the
// same subjects even before the first one has stored a cursor there.
type outputClaim struct {
	Group    string `json:"group"`
	Stream   string `json:"stream"`
	Progress string `json:"progress"`
}

func outputClaimKey(group string) string { return lease.KeyValue(group, "output") }

// claimOutput checks that no other group uses the subjects of Output.Progress, and records that this group does. Two groups
// that join at the same moment can both pass. The later one then fails when it reads a cursor of the other.
func (oc *outputCommitter) claimOutput(ctx context.Context) error {
	if !oc.enabled() {
		return nil
	}
	ours := outputClaim{oc.cfg.Group, oc.cfg.Output.Stream, oc.cfg.Output.Progress}
	last, err := oc.lastOutputCursor(ctx)
	if err != nil {
		return err
	}
	if m := (outputCursor{}); json.Unmarshal(last.Data, &m) == nil && m.Group != "" && m.Group != ours.Group {
		return oc.errProgressTaken(m.Group)
	}
	entries, err := oc.bucket.List(ctx, outputClaimKey("*"))
	if err != nil {
		return err
	}
	for _, e := range entries {
		var other outputClaim
		if json.Unmarshal(e.Value, &other) == nil && other.Group != ours.Group && other.Stream == ours.Stream && other.Progress == ours.Progress {
			return oc.errProgressTaken(other.Group)
		}
	}
	return updateRecord(ctx, oc.bucket, outputClaimKey(ours.Group), 0, func([]byte) ([]byte, error) { return json.Marshal(ours) })
}

func (oc *outputCommitter) errProgressTaken(group string) error {
	return fmt.Errorf("%w: group %s stores its progress under %s in stream %s; give each group its own Output.Progress",
		ErrMismatch, group, oc.cfg.Output.Progress, oc.cfg.Output.Stream)
}
