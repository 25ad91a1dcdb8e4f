package consume

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/inside"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/wire"
)

// DismissWarnings ends the warnings of package status about messages that the group can never handle: those that the
// stream deleted unread, and those with an invalid partition number. It also ends [ErrUnlisted] for the messages that
// were skipped so far. It reports whether there was anything to dismiss. Messages
// that the group finds later cause a new warning, and [Stats] do not change.
//
// A group without members keeps losing messages, so the warning about those that were deleted since the last member left
// remains. The error wraps [ErrNoGroup] if there is no such group.
//
// node may be passive. Only the fields Group and Stream (optional) of cfg are used.
func DismissWarnings(ctx context.Context, node *fabric.Node, cfg Config) (bool, error) {
	dismissed, err := dismissWarnings(ctx, node, cfg)
	if err != nil {
		return false, fmt.Errorf("consume: dismiss the warnings of %s: %w", cfg.Group, err)
	}
	return dismissed, nil
}

func dismissWarnings(ctx context.Context, node *fabric.Node, cfg Config) (dismissed bool, err error) {
	info, values, err := readGroup(ctx, node, cfg.Group)
	if err != nil {
		return false, err
	}
	if cfg.Stream != "" && cfg.Stream != info.Stream {
		return false, fmt.Errorf("%w: it reads stream %s", ErrMismatch, info.Stream)
	}
	bucket := inside.Host(node).Session.Bucket()
	reports, err := bucket.List(ctx, wire.KeyReport("*", cfg.Group))
	if err != nil {
		return false, err
	}
	seen := wire.Dismissal{LostAt: map[string]time.Time{}, Unlisted: map[int]uint64{}}
	for part, cur := range parseGroupRecords(cfg.Group, values).cursors {
		if seq := cur.skipped().Unlisted; seq > 0 {
			seen.Unlisted[part] = seq
		}
	}
	for _, e := range values {
		if audit := (wire.Audit{}); e.Key == lease.KeyValue(cfg.Group, wire.ValueAudit) && json.Unmarshal(e.Value, &audit) == nil {
			seen.Invalid, seen.Wrong = audit.Invalid, audit.Wrong
		}
	}
	for _, e := range reports {
		if r := (wire.Report{}); json.Unmarshal(e.Value, &r) == nil && !r.LostAt.IsZero() {
			seen.LostAt[r.PID] = r.LostAt
		}
	}
	err = updateRecord(ctx, bucket, lease.KeyValue(cfg.Group, wire.ValueDismissal), 0, func(old []byte) ([]byte, error) {
		var earlier wire.Dismissal
		_ = json.Unmarshal(old, &earlier) // a missing record dismisses nothing
		if earlier.Includes(seen) {
			return old, nil
		}
		dismissed = true
		return json.Marshal(seen)
	})
	return dismissed, err
}
