package consume

import (
	"context"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/internal/base/pause"
)

const (
	// discardTimeout limits the wait for a deletion whose result nobody needs.
	discardTimeout = 500 * time.Millisecond
	// replicaCheckInterval is how often a deletion that has no reply yet looks for a failed server.
	replicaCheckInterval = 500 * time.Millisecond
)

// discardConsumer deletes a consumer, even if ctx is canceled. If that fails, the consumer expires,
// provided that its server runs.
func (s streamClient) discardConsumer(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), discardTimeout)
	defer cancel()
	_ = s.js.DeleteConsumer(ctx, s.name, name)
}

// freeConsumerName is discardConsumer for a caller that creates a consumer of that name next.
//
// It waits longer for the reply, which keeps retries from overloading servers that are slow. But
// the reply comes from the consumer's server, whereas the name is free as soon as the cluster has
// agreed on the deletion. So the wait ends early if a server of the stream has just failed.
func (s streamClient) freeConsumerName(ctx context.Context, name string) {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()

	watcher.Go(func() {
		pause.Every(ctx, replicaCheckInterval, func() {
			if info, err := s.info(ctx); err == nil && hasJustLostReplica(info) {
				cancel()
			}
		})
	})
	_ = s.js.DeleteConsumer(ctx, s.name, name) // the creation fails if the name is still taken
}
