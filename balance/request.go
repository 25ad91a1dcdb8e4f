package balance

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
)

const (
	// headerKey marks a request to the owner of a key. Its value is the group, a slash, and the key with URL escapes.
	headerKey = "Balance-Key"
	// codeNotOwner is the code with which a member refuses such a request unhandled.
	codeNotOwner = "BalanceNotOwner"
)

// Request sends data to the member that has the partition of key, and waits for the answer. That member answers with
// [Group.Handler]; it may be this one. While the partition moves or has no owner, Request waits, and then asks the next
// owner. It never sends a request again that a handler may have begun. A process that only asks joins as Passive. With
// [Config.PerZone], the request goes to the owner in this member's zone.
//
// If ctx has no deadline, Request waits for [fabric.DefaultRequestTimeout] and this node's lease, so that it outlasts
// the crash of an owner. Errors:
//
//   - [ErrNoOwner], with the cause of ctx's end: no owner has taken the request, so it was not handled.
//   - those of [fabric.Node.Request]. If ctx ends while the owner has the request, or the owner dies then, the request
//     may have been handled.
//   - [*ConfigError]: the group has no partitions.
//   - the cause of the group's end, such as [ErrClosed].
func (g *Group) Request(ctx context.Context, key string, data []byte) (*fabric.Message, error) {
	if g.member == nil || g.cfg.Partitions == 0 && !g.cfg.Passive {
		return nil, &ConfigError{"Partitions", "Request needs a group with partitions"}
	}
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, fabric.DefaultRequestTimeout+g.member.host.Session.Lease())
		defer cancel()
	}
	header := nats.Header{headerKey: {g.cfg.Group + "/" + url.PathEscape(key)}}
	for n := 0; ; n++ {
		st := g.state.Load()
		if st.ended != nil {
			return nil, st.ended
		}
		why := "no member has its partition"
		if owner := g.Partitions().Owner(key); owner != "" {
			answer, err := g.member.node.RequestMsg(ctx, &fabric.Message{To: owner, Header: header, Data: data})
			if !unhandled(err) {
				return answer, err
			}
			why = err.Error() // only the text: a handler that returns this error must not seem to refuse its own request
		}
		select {
		case <-st.newer:
		case <-time.After(2 * time.Millisecond << min(n, 6)): // the owner may be about to finish OnAssign
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return nil, fmt.Errorf("request in %s: %w: %s: %w", g.cfg.Group, ErrNoOwner, why, context.Cause(ctx))
		}
	}
}

// unhandled reports whether err proves that no handler has begun the request.
func unhandled(err error) bool {
	if remote, ok := errors.AsType[*fabric.RemoteError](err); ok {
		return remote.Code == codeNotOwner
	}
	if errors.Is(err, fabric.ErrUnknownOutcome) { // the receiver of a large request is gone, perhaps after its last part
		return false
	}
	return errors.Is(err, fabric.ErrNoPeer) || errors.Is(err, fabric.ErrUnreachable) ||
		errors.Is(err, fabric.ErrInboxFull) || errors.Is(err, fabric.ErrDisconnected)
}

// Handler returns a function for [fabric.Node.Handle] that answers [Group.Request]. It calls f with the requests for keys
// that this member has, and refuses the others, whose senders then ask the right member. All other messages go to next,
// which may be the Handler of another group. If next is nil, they fail.
//
// f is called for a partition only after OnAssign has returned for it. OnRevoke is called only after the last f for its
// partitions has returned. So in a strict mode, two members never handle one key at the same time. There, the context of f
// also ends when the lease is in doubt, and f must return within the Grace. If Handle has several workers, f may run
// several times at once for one key. f must not wait for Leave or Drain.
func (g *Group) Handler(
	f func(ctx context.Context, key string, m *fabric.Message) ([]byte, error),
	next func(context.Context, *fabric.Message) ([]byte, error),
) func(context.Context, *fabric.Message) ([]byte, error) {
	return func(ctx context.Context, m *fabric.Message) ([]byte, error) {
		escaped, ours := strings.CutPrefix(m.Header.Get(headerKey), g.cfg.Group+"/")
		key, err := url.PathUnescape(escaped)
		switch {
		case !ours && next != nil:
			return next(ctx, m)
		case !ours || err != nil:
			return nil, fmt.Errorf("this process answers only for keys of the group %s: ask with Group.Request", g.cfg.Group)
		case !g.requests.begin(g, key):
			return nil, &fabric.RemoteError{Code: codeNotOwner, Message: "this member does not have the key's partition at the moment"}
		}
		defer g.requests.end(key)
		if s := g.strict(); s != nil {
			var cancel context.CancelFunc
			ctx, cancel = s.whileHeld(ctx)
			defer cancel()
		}
		return f(ctx, key, m)
	}
}

// requests keeps the handlers of a member between its OnAssign and its OnRevoke.
type requests struct {
	mu      sync.Mutex     // guards the fields below
	ended   sync.Cond      // signalled when a key has no handler any more
	ready   slots          // the partitions whose OnAssign has returned, and whose OnRevoke has not begun
	losses  uint64         // of the state that ready is from
	running map[string]int // by key
}

// begin counts a handler for key, if the member may run one. Call end then.
func (r *requests) begin(g *Group, key string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	parts := g.Partitions()
	assigned := r.losses == g.state.Load().losses && r.ready.has(parts.Of(key))
	if !parts.Has(key) || g.cfg.calls() && !assigned {
		return false
	}
	r.running[key]++
	return true
}

func (r *requests) end(key string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.running[key]--; r.running[key] == 0 {
		delete(r.running, key)
		r.ended.Signal()
	}
}

// revoke admits no more requests beyond the partitions in keep, and waits for the handlers beyond them. It goes by keys,
// because the number of partitions may have grown since a handler began.
func (r *requests) revoke(st *state, keep slots) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ready = r.ready.both(keep)
	for r.runBeyond(st.parts, keep) {
		r.ended.Wait()
	}
}

func (r *requests) runBeyond(parts *Partitions, keep slots) bool {
	for key := range r.running {
		if parts == nil || !keep.has(parts.Of(key)) {
			return true
		}
	}
	return false
}

// assign admits requests for the partitions in ready.
func (r *requests) assign(st *state, ready slots) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ready, r.losses = ready, st.losses
}
