package status

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/kv"
)

// A historyCursor reads the recorder's records in order.
//
// A restored fabric has a new recorder, which counts from 1 again, but has higher revisions. So
// after a reconnect, the cursor goes back to the oldest record if that is newer than all that it
// has read. It does not notice a server that has gone back to an older copy of its store.
type historyCursor struct {
	history *kv.History
	nc      *nats.Conn
	since   time.Time

	seq        uint64 // of the next record; 0 for the first one after since
	highestRev uint64 // of the records that next has returned
	reconnects uint64 // of nc, when the recorder was last checked
}

// next returns the next records, or none if there are no more yet.
func (c *historyCursor) next(ctx context.Context) ([]kv.Past, error) {
	records, err := c.history.After(ctx, c.seq, c.since)
	if err != nil {
		return nil, err
	}

	// Check after the read, because the reconnect may have happened during it.
	if n := c.nc.Stats().Reconnects; n != c.reconnects {
		oldest, err := c.history.First(ctx, ">")
		if errors.Is(err, kv.ErrNotRecorded) {
			return nil, nil // the next call checks again
		}
		if err != nil {
			return nil, err
		}
		c.reconnects = n
		if oldest.Rev > c.highestRev && oldest.Seq < c.seq {
			c.seq = oldest.Seq
			return c.next(ctx)
		}
	}

	for _, p := range records {
		c.seq = p.Seq + 1
		c.highestRev = max(c.highestRev, p.Rev)
	}
	return records, nil
}
