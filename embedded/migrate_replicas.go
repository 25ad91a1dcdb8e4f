package embedded

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
)

// replicateRestored scales a restored stream up to replicas, and makes all replicas report the same
// creation time. The restored replica keeps the stream's original creation time, but new replicas report
// the current time. After a leader change, a fabric would conclude that its bucket was recreated. So
// replicateRestored moves the leadership to a new replica, and then replaces the restored one by scaling
// down and up again.
func replicateRestored(ctx context.Context, nc *nats.Conn, name string, replicas int) error {
	if err := setReplicas(ctx, nc, name, replicas); err != nil {
		return err
	}
	first, err := awaitCurrentLeader(ctx, nc, name, replicas)
	if err != nil {
		return err
	}
	for leader := first; leader == first; {
		if err := requestAPI(ctx, nc, fmt.Sprintf(server.JSApiStreamLeaderStepDownT, name), nil, nil); err != nil {
			return fmt.Errorf("leader steps down: %w", err)
		}
		if leader, err = awaitCurrentLeader(ctx, nc, name, replicas); err != nil {
			return err
		}
	}
	for _, n := range []int{1, replicas} {
		if err := setReplicas(ctx, nc, name, n); err != nil {
			return err
		}
		if _, err := awaitCurrentLeader(ctx, nc, name, n); err != nil {
			return err
		}
	}
	return nil
}

// setReplicas changes the number of replicas of a stream.
func setReplicas(ctx context.Context, nc *nats.Conn, name string, replicas int) error {
	var info struct {
		Config map[string]any `json:"config"`
	}
	if err := requestAPI(ctx, nc, fmt.Sprintf(server.JSApiStreamInfoT, name), nil, &info); err != nil {
		return err
	}
	info.Config["num_replicas"] = replicas
	err := retryPlacement(ctx, func() error {
		return requestAPI(ctx, nc, fmt.Sprintf(server.JSApiStreamUpdateT, name), info.Config, nil)
	})
	if err != nil {
		return fmt.Errorf("%d replicas: %w", replicas, err)
	}
	return nil
}

// A replicaSet describes the servers that replicate a stream or a consumer.
type replicaSet struct {
	Leader   string `json:"leader"`
	Replicas []struct {
		Current bool `json:"current"`
	} `json:"replicas"`
}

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

func (s replicaSet) complete(replicas int) bool {
	return s.Leader != "" && s.countCurrent() == replicas && len(s.Replicas) == replicas-1
}

// awaitCurrentLeader waits until the stream has a leader and all replicas of the stream and its consumers
// are up to date, and returns the leader's name. Scaling down any earlier could keep a replica that lacks
// data.
func awaitCurrentLeader(ctx context.Context, nc *nats.Conn, name string, replicas int) (string, error) {
	tick := time.NewTicker(retryInterval)
	defer tick.Stop()
	for {
		var info struct {
			Cluster replicaSet `json:"cluster"`
		}
		try, cancel := context.WithTimeout(ctx, replyTimeout) // there is no reply while there is no leader
		err := requestAPI(try, nc, fmt.Sprintf(server.JSApiStreamInfoT, name), nil, &info)
		complete := err == nil && info.Cluster.complete(replicas)
		if complete {
			complete, err = consumersAreCurrent(try, nc, name, replicas)
		}
		cancel()
		if complete {
			return info.Cluster.Leader, nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return "", fmt.Errorf("%d of %d replicas are current: %w", info.Cluster.countCurrent(), replicas, errors.Join(context.Cause(ctx), err))
		}
	}
}

// consumersAreCurrent reports whether every consumer of a stream has a leader and all its replicas are up
// to date. A consumer has as many replicas as the stream, unless it is configured with fewer.
func consumersAreCurrent(ctx context.Context, nc *nats.Conn, stream string, replicas int) (bool, error) {
	return allConsumers(ctx, nc, stream, func(c consumerInfo) bool {
		want := replicas
		if c.Config.Replicas > 0 {
			want = min(c.Config.Replicas, replicas)
		}
		return c.Cluster.complete(want)
	})
}

// consumerInfo has the fields of the server's consumer info that this package uses.
type consumerInfo struct {
	Name   string `json:"name"`
	Config struct {
		Durable  string `json:"durable_name"`
		Replicas int    `json:"num_replicas"`
	} `json:"config"`
	AckFloor struct {
		Stream uint64 `json:"stream_seq"`
	} `json:"ack_floor"`
	Cluster replicaSet `json:"cluster"`
}

// allConsumers reports whether the server lists every consumer of a stream, and ok returns true for each.
func allConsumers(ctx context.Context, nc *nats.Conn, stream string, ok func(consumerInfo) bool) (bool, error) {
	var list struct {
		Total     int            `json:"total"`
		Consumers []consumerInfo `json:"consumers"`
	}
	for offset := 0; offset == 0 || offset < list.Total; offset += len(list.Consumers) {
		list.Consumers = nil
		if err := requestAPI(ctx, nc, fmt.Sprintf(server.JSApiConsumerListT, stream), map[string]any{"offset": offset}, &list); err != nil {
			return false, err
		}
		if len(list.Consumers) == 0 {
			return list.Total == offset, nil // the server omits consumers that do not reply
		}
		for _, c := range list.Consumers {
			if !ok(c) {
				return false, nil
			}
		}
	}
	return true, nil
}

// ackFloors returns, for each durable consumer of a stream, the stream sequence up to which it has
// acknowledged every message.
func ackFloors(ctx context.Context, nc *nats.Conn, stream string) (map[string]uint64, error) {
	all := map[string]uint64{}
	complete, err := allConsumers(ctx, nc, stream, func(c consumerInfo) bool {
		if c.Config.Durable != "" { // ephemeral consumers can disappear at any time
			all[c.Name] = c.AckFloor.Stream
		}
		return true
	})
	if err == nil && !complete {
		err = errors.New("not all consumers reply")
	}
	return all, err
}
