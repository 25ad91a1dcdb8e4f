package balance

import (
	"context"
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/work"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// staleViewTimeout is how long a node stays reachable after its member has left a group, so that
// the senders see the new owners first. A NATS cluster drops a request that crosses the
// unsubscribe, and its sender cannot know that it was not handled.
const staleViewTimeout = time.Second

// A requestHandler is one running call of OnRequest. It is a value in that call's context.
type requestHandler struct {
	group         *Group
	key           string
	groupKey      string // the key as the request's header has it
	fromFinishing bool   // a handover is waiting for the request's sender
}

type requestHandlerKey struct{}

// handlerIn returns the call of OnRequest to which ctx belongs, or nil.
func handlerIn(ctx context.Context) *requestHandler {
	h, _ := ctx.Value(requestHandlerKey{}).(*requestHandler)
	return h
}

// delaysHandover reports whether a handover is waiting for h, which may be nil, or for its sender.
func (h *requestHandler) delaysHandover() bool {
	return h != nil && h.group.requests.waitsFor(h)
}

// blocksFinishing reports whether a request that delays a handover is queued behind h, which may be
// nil. That handover is then waiting for h too.
func (h *requestHandler) blocksFinishing() bool {
	return h != nil && h.group.member.route.HasFinishingBehind(h.groupKey)
}

// servesGroup reports whether h, which may be nil, belongs to the node and the group of g. g may
// come from Observe.
func (h *requestHandler) servesGroup(g *Group) bool {
	return h != nil && h.group.node == g.node && h.group.cfg.Group == g.cfg.Group
}

// routeRequests makes the node accept the group's requests, and starts the workers of OnRequest. It
// returns the function that makes the node refuse them again, as it does without OnRequest.
func (m *member) routeRequests() (closeRoute func()) {
	if m.cfg.OnRequest == nil {
		return func() {}
	}

	m.route = inside.RouteGroup[*fabric.Message](m.stop, m.node, m.cfg.Group)
	m.wg.Go(func() {
		ctx, cancel := m.requestContext()
		defer cancel()
		m.route.Handle(ctx, m.cfg.RequestWorkers, m.group.handleRequest)
	})
	return m.route.Close
}

// requestContext returns the context whose end asks the calls of OnRequest to finish. It ends with
// the group. Under Run it also has the deadline of Run's context, and its request to stop.
func (m *member) requestContext() (context.Context, context.CancelFunc) {
	if m.cfg.tasks == nil {
		return m.group.ctx, func() {}
	}

	run := m.cfg.tasks.scope.Context()
	ctx := work.With(m.group.ctx, work.Held(run))
	if deadline, ok := run.Deadline(); ok {
		return context.WithDeadline(ctx, deadline)
	}
	return ctx, func() {}
}

// handleRequest calls OnRequest if the member has the request's key. Otherwise it refuses the
// request, and the sender retries with the right member.
func (g *Group) handleRequest(ctx context.Context, m *fabric.Message) ([]byte, error) {
	key, err := parseKey(m)
	if err != nil {
		return nil, fmt.Errorf("the key of this request is malformed: send it with Group.Request: %w", err)
	}
	h := &requestHandler{
		group: g, key: key, groupKey: m.Header.Get(wire.HeaderGroupKey),
		fromFinishing: m.Header.Get(wire.HeaderGroupFinishing) != "",
	}
	if g.ctx.Err() != nil && !h.fromFinishing { // the next owner can handle it
		return nil, &fabric.RemoteError{Code: wire.CodeNotOwner, Message: "this member is leaving the group"}
	}

	held := g.state.Load().heldCtx // first, so that it is not of a later lease than the partition
	if !g.requests.begin(g, key, h.fromFinishing) {
		return nil, &fabric.RemoteError{Code: wire.CodeNotOwner, Message: "this member does not have the key's partition at the moment"}
	}
	defer g.requests.end(key)

	ctx = context.WithValue(ctx, requestHandlerKey{}, h)
	if g.cfg.isStrict() || g.cfg.tasks != nil {
		var done func()
		ctx, done = work.UnderLease(ctx, held)
		defer done()
	}
	return g.cfg.OnRequest(ctx, m)
}

// stayReachable makes the node's Leave wait for staleViewTimeout, if the member has served keys
// that other members will serve from now on. A member that has had no request waits too, because
// its first one may be on the way. Drain has stopped taking in messages already.
func (m *member) stayReachable() {
	servesKeys := m.cfg.OnRequest != nil && !m.cfg.Passive
	joinFailedEarly := m.roster == nil
	if !servesKeys || joinFailedEarly || m.host.Work.Draining() {
		return
	}
	view, _ := m.roster.View()
	if _, listed := view.Find(string(m.node.PID())); listed && len(view.Members) == 1 {
		return
	}
	m.host.Work.DelayLeave(staleViewTimeout, nil)
}
