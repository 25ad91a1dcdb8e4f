package fabric

import (
	"context"
	"encoding/json"
	"os"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/record/overduerecord"
	"github.com/natsfabric/natsfabric/internal/coordination/work"
)

// reportOverdueWork keeps the list of the node's overdue work stored until the node ends. It
// continues during Leave, which may be waiting for that work. A healthy node writes nothing.
func (n *Node) reportOverdueWork() {
	listed := false // the stored record may list some work
	for {
		st, sessionChanged := n.session.State()
		overdue := n.watchdog.Overdue()

		var refresh <-chan time.Time
		if st.Hold != nil && (listed || len(overdue) > 0) {
			refresh = time.After(overduerecord.RefreshInterval)
			err := n.storeOverdueWork(st.Hold, overdue)
			if err != nil {
				n.cfg.Logger.Debug("cannot store the list of overdue work; retrying", "pid", n.cfg.PID, "err", err)
			}
			listed = len(overdue) > 0 || listed && err != nil
		}

		select {
		case <-n.watchdog.Changed():
		case <-sessionChanged:
		case <-refresh:
		case <-n.ctx.Done():
			return
		}
	}
}

// storeOverdueWork retries the write until the hold ends, for one lease at most.
func (n *Node) storeOverdueWork(hold *lease.Hold, overdue []work.Overdue) error {
	host, _ := os.Hostname() // empty if it is unknown
	r := overduerecord.New(string(n.cfg.PID), hold.Incarnation, host, overdue)
	value, err := json.Marshal(r)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(hold.Context(0), n.cfg.Lease)
	defer cancel()
	return n.session.PutAsIncarnation(ctx, r.Key, r.Inc, value, overduerecord.TTL)
}
