package inside

import "context"

// A GroupRoute tells a node where the requests for one of its balance groups go. M is
// *fabric.Message, which this package cannot name.
type GroupRoute[M any] interface {
	// Handle calls f with the requests in the route's own queue, one at a time for each key. It
	// returns when the route's context has ended and f has returned.
	//
	// The contexts of f come from ctx, under the rule for stopping. The end of ctx does not close
	// the route, so f must refuse the requests that it should no longer start.
	Handle(ctx context.Context, workers int, f func(context.Context, M) ([]byte, error))
	// HasFinishingBehind reports whether a request from a finishing handler waits for the key of
	// the running request, which has groupKey in its header.
	HasFinishingBehind(groupKey string) bool
	// Close makes the node refuse the group's requests.
	Close()
}

// RouteGroup makes node accept the requests for a group. They go to a queue that lasts until ctx
// ends. The caller must call Handle once, and close the route before it routes the same group
// again.
func RouteGroup[M any](ctx context.Context, node Node, group string) GroupRoute[M] {
	return node.Host().RouteGroup(ctx, group).(GroupRoute[M])
}
