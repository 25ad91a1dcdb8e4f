package group

import (
	"context"
	"errors"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/events"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/wake"
)

// A sharePrinter prints the changes of this instance's share, as cluster-test does or as JSON. Printing the
// members needs the group, but the first change arrives before Join has returned it. So enqueue only queues
// the changes, and run prints them.
type sharePrinter struct {
	app       *cli.App
	text      *clusterTest
	out       *events.Stream
	static    bool
	watchOnly bool   // --watch: no shares are printed
	epoch     uint64 // of the partitions that were printed last

	shares *wake.Queue[balance.Share]
	ready  wake.Signal // set when a share was queued
}

func newSharePrinter(a *cli.App, f *balanceFlags) *sharePrinter {
	r := &sharePrinter{app: a, out: events.Of(a), watchOnly: f.watch, shares: wake.NewQueue[balance.Share](), ready: wake.NewSignal()}
	workers := max(f.workers, 1)
	if f.passive {
		workers = 0
	}
	r.text = newClusterTest(a, workers, f.imitateClusterTest)
	return r
}

func (sp *sharePrinter) enqueue(s balance.Share) {
	sp.shares.Add(s)
	sp.ready.Set()
}

// printQueued prints the queued changes.
func (sp *sharePrinter) printQueued(g *balance.Group) error {
	for _, s := range sp.shares.Take() {
		if sp.watchOnly {
			continue
		}
		if !sp.app.Table() {
			if err := sp.out.Emit(events.NewBalanced(s)); err != nil {
				return err
			}
			continue
		}
		var members []balance.Placed
		if !sp.static {
			members = g.Members()
		}
		if err := sp.text.printShare(s, members, sp.static); err != nil {
			return err
		}
	}
	return nil
}

func (sp *sharePrinter) printStatus(text string) {
	if !sp.watchOnly {
		sp.text.printStatus(text)
	}
}

// viewChanges returns a channel that fires when the group's partitions may have changed. It returns nil if
// the group has no partitions, unless this process only watches.
func (sp *sharePrinter) viewChanges(g *balance.Group) <-chan struct{} {
	if !sp.watchOnly && g.Partitions().Count() == 0 {
		return nil
	}
	ch := wake.NewSignal() // only the newest view matters
	go func() {
		for _, err := range g.Shares(g.Context()) {
			if err != nil {
				return
			}
			ch.Set()
		}
	}()
	return ch
}

// printPartitions prints how many partitions each member has, once per epoch.
func (sp *sharePrinter) printPartitions(p *balance.Partitions) error {
	if p.Epoch == sp.epoch || p.Count() == 0 {
		return nil
	}
	sp.epoch = p.Epoch
	return sp.out.Emit(events.NewPartitions(p))
}

// memberChanges returns a channel of membership changes that works until the group ends. It returns nil
// unless this process only watches.
func (sp *sharePrinter) memberChanges(g *balance.Group) <-chan balance.Change {
	if !sp.watchOnly {
		return nil
	}
	ch := make(chan balance.Change)
	go func() {
		for c, err := range g.Changes(g.Context()) {
			if err != nil {
				return
			}
			select {
			case ch <- c:
			case <-g.Context().Done():
				return
			}
		}
	}()
	return ch
}

// run prints changes until ctx is canceled or the group ends. Then it leaves, and prints the remaining
// changes.
func (sp *sharePrinter) run(ctx context.Context, g *balance.Group, leave func(context.Context) error) error {
	err := sp.printQueued(g)
	if sp.text.exact {
		sp.text.printJoined(g.Share(), sp.text.workers == 0)
	}
	sp.printStatus("cluster joined; sleeping until terminated")
	views, members := sp.viewChanges(g), sp.memberChanges(g)
	for err == nil && ctx.Err() == nil && g.Context().Err() == nil {
		select {
		case <-sp.ready:
			err = sp.printQueued(g)
		case <-views:
			err = sp.printPartitions(g.Partitions())
		case c := <-members:
			if c.Kind != fabric.Synced {
				err = sp.out.Emit(events.NewGroupChange(c, time.Now()))
			}
		case <-ctx.Done():
		case <-g.Context().Done():
			err = context.Cause(g.Context())
		}
	}
	if ctx.Err() != nil {
		err = nil
		sp.printStatus("signal received, will terminate")
	}
	sp.printStatus("will now leave the cluster")
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), sp.app.Opts.Timeout)
	defer cancel()
	leaveErr := leave(limited)
	err = errors.Join(err, sp.printQueued(g), leaveErr)
	if err == nil {
		sp.printStatus("successfully left the cluster")
	}
	return err
}
