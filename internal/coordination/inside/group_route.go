package inside

import "context"

// A GroupRoute tells a node where the requests for one of its balance groups go. M is
// *fabric.Message, which this package cannot name.
type GroupRoute[M any] interface {
	// Handle calls f with the requests in the route's own queue, one at a time for each key. It
	// returns when the route's context has ended and f has returned.
	Handle(workers int, f func(context.Context, M) ([]byte, error))
	// Close makes the node refuse the group's requests.
	Close()
}

// RouteGroup makes node accept the requests for a group. They go to a queue that lasts until ctx
// ends. The caller must call Handle once, and close the route before it routes the same group
// again.
func RouteGroup[M any](ctx context.Context, node Node, group string) GroupRoute[M] {
	return node.Host().RouteGroup(ctx, group).(GroupRoute[M])
}
