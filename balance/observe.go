package balance

import (
	"cmp"
	"context"
	"fmt"
	"sync"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/outage"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// Observe follows the group cfg.Group without joining it. It writes nothing, and the members do not see the observer,
// so node may be passive and needs only [fabric.RoleObserver]. Use it to send requests ([Group.Request]), to look up
// owners ([Group.Partitions]) or to watch the members ([Group.Changes]).
//
// The result behaves like a passive member: its Share has the total and no index. Of cfg, only
// Group, Zone, OnChange and Logger apply. A group that does not exist appears as a group without
// members, until somebody joins it. The caller must call Leave, or close the node.
func Observe(ctx context.Context, node *fabric.Node, cfg Config) (_ *Group, err error) {
	defer inside.Host(node).Outage.Begin(ctx, outage.NoEffect).Explain(&err)
	ctx, cancel := inside.Host(node).Outage.UntilNodeEnds(ctx)
	defer cancel()

	logger := cmp.Or(cfg.Logger, inside.Host(node).Logger)
	cfg, err = Config{Group: cfg.Group, Zone: cfg.Zone, OnChange: cfg.OnChange, Logger: logger, Passive: true}.withDefaults()
	if err != nil {
		return nil, err
	}
	if err := checkGroup(cfg.Group); err != nil {
		return nil, err
	}
	views, err := followViews(ctx, node, cfg.Group)
	if err != nil {
		return nil, fmt.Errorf("balance: observe %s: %w", cfg.Group, err)
	}
	o := &observer{done: make(chan struct{})}
	g := newGroup(ctx, cfg, o)
	g.node, g.views = node, views
	g.outage = inside.Host(node).Outage
	go o.follow(g)
	if err := g.start(ctx); err != nil {
		<-o.done
		return nil, fmt.Errorf("balance: observe %s: %w", cfg.Group, err)
	}
	return g, nil
}

// followViews follows the views of a group without ever coordinating it. It returns when it has read the current view.
// The caller must close the result.
func followViews(ctx context.Context, node *fabric.Node, group string) (*roster.Roster, error) {
	host := inside.Host(node)
	views, err := roster.Start(ctx, roster.Config{Name: bucketkey.GroupRoster(group), Session: host.Session, Signals: host.Signals, Logger: host.Logger})
	if err != nil {
		return nil, err
	}
	if err := views.Sync(ctx); err != nil {
		views.Close()
		return nil, err
	}
	return views, nil
}

// An observer is the viewSource of a [Group] that came from Observe.
type observer struct {
	done chan struct{} // closed when follow has returned
}

// follow passes each view to g until g or its node ends.
func (o *observer) follow(g *Group) {
	defer close(o.done)
	defer g.views.Close()
	for {
		v, changed := g.views.View()
		g.loseShare() // accept the view whatever its epoch, because epochs restart when a group is recreated
		g.applyUpdate(observedUpdate(v, g.cfg.Zone))
		select {
		case <-changed:
		case <-g.ctx.Done():
			return
		case <-g.node.Context().Done():
			g.end(context.Cause(g.node.Context()))
			return
		}
	}
}

// observedUpdate returns v from the perspective of a process in zone that is not one of its members.
func observedUpdate(v *roster.View, zone string) viewUpdate {
	return viewUpdate{
		share: shareInView("", v), parts: partitionsOf("", zone, v, ""),
		members: sync.OnceValue(func() []Placed {
			placed, _ := placements("", v)
			return placed
		}),
		inView: true, force: true,
	}
}

// Group refuses to change what a passive member asks for, so these two are never called.
func (*observer) setWorkers(context.Context, int) error { return nil }
func (*observer) setReady(context.Context, bool) error  { return nil }

func (o *observer) leave(ctx context.Context) error { return wait(ctx, o.done) }
