package consume

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/outage"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
)

// DismissWarnings ends the warnings of package status about messages that the group can never handle: those that the
// stream deleted unread, and those with an invalid partition number. It also ends [ErrUnlisted] for the messages that
// were skipped so far, and the warning about an incomplete [ResetGroup].
// It reports whether there was anything to dismiss. Messages
// that the group finds later cause a new warning, and [Stats] do not change.
//
// A group without members keeps losing messages, so the warning about those that were deleted since the last member left
// remains. The error wraps [ErrNoGroup] if there is no such group.
//
// node may be passive. Only the fields Group and Stream (optional) of cfg are used.
func DismissWarnings(ctx context.Context, node *fabric.Node, cfg Config) (_ bool, err error) {
	defer inside.Host(node).Outage.Begin(ctx, outage.EffectIfSent).Explain(&err)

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
	reports, err := bucket.List(ctx, consumerecord.ReportKey("*", cfg.Group))
	if err != nil {
		return false, err
	}
	g, _ := consumerecord.ParseGroup(cfg.Group, values)
	seen := consumerecord.Dismissal{Invalid: g.Audit.Invalid, Wrong: g.Audit.Wrong, LostAt: map[string]time.Time{}, Unlisted: map[int]uint64{}}
	if g.Reset.Incomplete {
		seen.ResetID = g.Reset.ID
	}
	for part, cur := range g.Cursors {
		if seq := cur.SkippedMessages().Unlisted; seq > 0 {
			seen.Unlisted[part] = seq
		}
	}
	for _, e := range reports {
		if r, ok := consumerecord.ParseReport(e); ok && !r.LostAt.IsZero() {
			seen.LostAt[r.PID] = r.LostAt
		}
	}
	err = bucket.Update(ctx, consumerecord.DismissalKey(cfg.Group), 0, func(old []byte) ([]byte, error) {
		if consumerecord.ParseDismissal(old).Includes(seen) {
			return old, nil
		}
		dismissed = true
		return json.Marshal(seen)
	})
	return dismissed, err
}
