package routine

import (
	"context"
	"sync"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The handlers of the table are quick and have idle workers. So its calls are hardly ever queued
// during a drain, or finished during a reconnect. The probes in this file make sure that some are.

const (
	probeService = "probe"
	probeTimeout = 20 * time.Second

	// The backlog outlasts callTimeout, so requests fail if a replica keeps its keys while it drains.
	backlogRequests    = 4
	backlogHandlerTime = 2 * time.Second
)

// probeWithBacklog queues slow requests at replica i, which its drain must finish.
func (s *system) probeWithBacklog(i int) (awaitReplies func()) {
	return s.probe(i, "a request that was queued before the drain", backlogRequests, func(ctx context.Context) error {
		return pause.For(ctx, backlogHandlerTime)
	})
}

// probeReconnect sends replica i a request whose handler returns when the connection breaks.
func (s *system) probeReconnect(i int) (awaitReply func()) {
	return s.probe(i, "a request that was finished during a reconnect", 1, func(ctx context.Context) error {
		for event, err := range s.replica(i).node.Events(ctx) {
			if err != nil || event.Kind == fabric.Disconnected {
				return err
			}
		}
		return nil
	})
}

// probeBroadcasts makes each caller begin a durable broadcast, and returns while their first
// requests are in flight. The calls belong to the table's row.
func (s *system) probeBroadcasts() {
	for _, c := range s.callers {
		s.calls.Go(func() { s.makeCall(broadcastRow, broadcastDurable, c) })
	}
	time.Sleep(s.network.serverDelay / 2)
}

// probe sends requests from the last host to a single worker on replica i, and returns when they
// have arrived. Each must succeed. A run can have only one probe.
func (s *system) probe(i int, what string, requests int, handle func(context.Context) error) (awaitReplies func()) {
	r, sender := s.replica(i), s.callers[len(s.callers)-1]
	r.handlers.Go(func() {
		r.node.Serve(context.WithoutCancel(s.t.Context()), probeService, 1, func(ctx context.Context, _ *fabric.Message) ([]byte, error) {
			return nil, handle(ctx)
		})
	})
	time.Sleep(inFlightTime) // until all servers know of the service

	ctx := natstest.Within(s.t, probeTimeout)
	var calls sync.WaitGroup
	for range requests {
		calls.Go(func() {
			if _, err := sender.node.Anycast(ctx, probeService, nil); err != nil {
				s.t.Errorf("%s failed: %v", what, err)
			}
		})
	}
	time.Sleep(inFlightTime)
	return calls.Wait
}
