package consume

// A straggler can outlast its membership. Only its partition's cursor then keeps a new member from
// handling the same key, so the calls that discard cursors wait for stragglers first.

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/record/consumerecord"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// stragglerCheckInterval is how often an operator's call reads the cursors while it waits.
const stragglerCheckInterval = 250 * time.Millisecond

// awaitStragglers waits until no former member of the group runs a handler. If ctx ends first, the
// error also wraps a [*balance.InUseError] that names those processes.
func awaitStragglers(ctx context.Context, node *fabric.Node, group string) error {
	host := inside.Host(node)
	ctx, cancel := host.Outage.UntilNodeEnds(ctx)
	defer cancel()

	var running []fabric.PID // as last read
	for {
		var found []fabric.PID
		err := retryAdminStep(ctx, node, func() (err error) {
			found, err = findStragglers(ctx, host.Session.Bucket(), group)
			return err
		})
		if err == nil && len(found) == 0 {
			return nil
		}

		if err == nil {
			if running == nil {
				host.Logger.Warn("waiting for handlers that still run in former members of the group", "group", group, "pids", found)
			}
			running = found
			err = pause.For(ctx, stragglerCheckInterval)
		}
		switch {
		case err != nil && running != nil:
			inUse := &balance.InUseError{Group: group, Members: running}
			return fmt.Errorf("%w (they have left, but still run handlers): %w", inUse, err)
		case err != nil:
			return err
		}
	}
}

// findStragglers returns the live processes that have a straggler of the group without a result.
func findStragglers(ctx context.Context, bucket *kv.Bucket, group string) ([]fabric.PID, error) {
	entries, err := bucket.List(ctx, consumerecord.AllValues(group))
	if err != nil {
		return nil, err
	}
	stored := map[string]bool{}
	for _, e := range entries {
		stored[e.Key] = e.Value != nil
	}

	var pids []fabric.PID
	for _, e := range entries {
		// The result of a straggler in an older cursor may have expired.
		if _, isCursor := consumerecord.PartitionOfKey(group, e.Key); !isCursor || bucket.Age(e) > stragglerResultTTL {
			continue
		}
		cursor, valid := consumerecord.ParseCursor(e.Value)
		if !valid {
			continue
		}

		for _, key := range cursor.Pending {
			st := key.Straggler
			if st == nil || stored[consumerecord.StragglerResultKey(group, st, key.Seqs[0])] || slices.Contains(pids, fabric.PID(st.PID)) {
				continue
			}
			session, alive, err := lease.AliveAs(ctx, bucket, st.PID)
			if err != nil {
				return nil, err
			}
			if alive && session.Inc == st.Inc {
				pids = append(pids, fabric.PID(st.PID))
			}
		}
	}
	slices.Sort(pids)
	return pids, nil
}
