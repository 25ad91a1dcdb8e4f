package embedded

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/pause"
	"github.com/natsfabric/natsfabric/internal/progress"
)

// assignmentTimeout is how long a cluster may take to list a restored consumer. A server repeats its
// request for that after 5 s.
const assignmentTimeout = 10 * time.Second

// replicateRestored scales a restored stream from one replica to replicas. want has the consumers of the
// source. It returns the positions of the durable ones in the copy.
func replicateRestored(ctx context.Context, nc *nats.Conn, name string, replicas int, want []consumerInfo) (map[string]uint64, error) {
	// A cluster confirms a restore before it has assigned the consumers.
	stream, consumers, err := awaitReplicas(ctx, nc, name, 1, want)
	if err != nil || replicas <= 1 {
		return ackFloors(consumers), err
	}

	if !stream.hasLimitsRetention() {
		if err := inheritReplicas(ctx, nc, name, consumers); err != nil {
			return nil, err
		}
	}
	if err := updateStream(ctx, nc, name, func(config map[string]any) { config["num_replicas"] = replicas }); err != nil {
		return nil, fmt.Errorf("%d replicas: %w", replicas, err)
	}
	_, consumers, err = awaitReplicas(ctx, nc, name, replicas, consumers)
	return ackFloors(consumers), err
}

// hasLimitsRetention reports whether the stream is neither a work queue nor an interest stream.
func (s streamInfo) hasLimitsRetention() bool { return s.Config["retention"] == "limits" }

// inheritReplicas makes consumers that have their own number of replicas follow that of their stream. The
// consumers of a work queue or an interest stream must have as many replicas as the stream. The servers
// scale such a stream anyway, and it then never keeps a leader.
func inheritReplicas(ctx context.Context, nc *nats.Conn, stream string, consumers []consumerInfo) error {
	for _, c := range consumers {
		if c.Config.Replicas == 0 {
			continue
		}

		c.Config.Replicas = 0
		request := server.CreateConsumerRequest{Stream: stream, Config: c.Config, Action: server.ActionUpdate}
		err := retryAPI(ctx, nc, fmt.Sprintf(server.JSApiConsumerCreateT, stream)+"."+c.Name, request, nil)
		expired := c.Config.Durable == "" && isAPIError(err, server.JSConsumerDoesNotExist)
		if err != nil && !expired {
			return fmt.Errorf("replicas of consumer %s: %w", c.Name, err)
		}
	}
	return nil
}

// awaitReplicas waits until a stream and its consumers have leaders, and all their replicas are up to
// date. The consumers include those in want, unless they have expired.
func awaitReplicas(ctx context.Context, nc *nats.Conn, name string, replicas int, want []consumerInfo) (streamInfo, []consumerInfo, error) {
	var catchUp progress.CatchUp
	for began := time.Now(); ; {
		stream, err := readStream(ctx, nc, name)
		if err != nil {
			return stream, nil, err
		}

		catchUp.Observe(ctx, &stream.Cluster.ClusterInfo)
		pending := fmt.Sprintf("%d of %d replicas are current", stream.Cluster.countCurrent(), replicas)
		if stream.Cluster.complete(replicas) {
			consumers, complete, err := listConsumers(ctx, nc, name)
			if err != nil {
				return stream, nil, err
			}
			pending = cmp.Or(absentConsumer(consumers, want, time.Since(began)), laggingConsumer(stream, consumers, replicas))
			if pending == "" && complete {
				return stream, consumers, nil
			}
		}

		if err := pause.For(ctx, retryInterval); err != nil {
			return stream, nil, fmt.Errorf("%s: %w", cmp.Or(pending, "not all consumers reply"), err)
		}
	}
}

// absentConsumer describes a consumer in want that is not listed, or returns "". One with an inactive
// threshold may have expired, so it counts only for a while.
func absentConsumer(listed, want []consumerInfo, waited time.Duration) string {
	names := map[string]bool{}
	for _, c := range listed {
		names[c.Name] = true
	}

	for _, c := range want {
		threshold := c.Config.InactiveThreshold
		mayHaveExpired := threshold > 0 && waited > min(threshold, assignmentTimeout)
		if !names[c.Name] && !mayHaveExpired {
			return "consumer " + c.Name + " does not reply"
		}
	}
	return ""
}

// laggingConsumer describes a consumer that lacks a current replica, or returns "".
func laggingConsumer(stream streamInfo, consumers []consumerInfo, replicas int) string {
	for _, c := range consumers {
		n := replicas
		switch {
		case !stream.hasLimitsRetention():
		case c.Config.Replicas > 0:
			n = min(c.Config.Replicas, replicas)
		case c.Config.Durable == "": // the servers do not replicate an ephemeral consumer by default
			n = 1
		}
		if !c.Cluster.complete(n) {
			return fmt.Sprintf("%d of %d replicas of consumer %s are current", c.Cluster.countCurrent(), n, c.Name)
		}
	}
	return ""
}

// A replicaSet describes the servers that replicate a stream or a consumer. A standalone server leaves
// it empty.
type replicaSet struct{ jetstream.ClusterInfo }

// countCurrent returns the number of replicas that are up to date, including the leader.
func (s replicaSet) countCurrent() int {
	current := 1
	for _, r := range s.Replicas {
		if r.Current {
			current++
		}
	}
	return current
}

// complete reports whether there are so many replicas, all are up to date, and scaling has ended.
func (s replicaSet) complete(replicas int) bool {
	hasLeader := s.Leader != "" || replicas == 1
	return hasLeader && s.Desired == nil && s.countCurrent() == replicas && len(s.Replicas) == replicas-1
}

// ackFloors returns, for each durable consumer, the stream sequence up to which it has acknowledged
// every message. Ephemeral consumers can disappear at any time.
func ackFloors(consumers []consumerInfo) map[string]uint64 {
	floors := map[string]uint64{}
	for _, c := range consumers {
		if c.Config.Durable != "" {
			floors[c.Name] = c.AckFloor.Stream
		}
	}
	return floors
}
