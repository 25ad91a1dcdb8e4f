package embedded

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
)

// replicateRestored makes copies of a restored stream that are alike. At first they differ: the restored
// copy says that the stream is as old as before, and later copies say that it is new. After a
// change of leader, a fabric would then believe that its bucket was lost. So settleCopies makes
// another copy the leader, and makes the first one anew.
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

// setReplicas changes the number of copies of a stream.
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

// replicaSet are the servers that keep a stream, or the position of a consumer.
type replicaSet struct {
	Leader   string `json:"leader"`
	Replicas []struct {
		Current bool `json:"current"`
	} `json:"replicas"`
}

// countCurrent returns how many copies are complete, the leader's included.
func (c replicaSet) countCurrent() int {
	current := 1
	for _, r := range c.Replicas {
		if r.Current {
			current++
		}
	}
	return current
}

func (c replicaSet) complete(replicas int) bool {
	return c.Leader != "" && c.countCurrent() == replicas && len(c.Replicas) == replicas-1
}

// awaitCurrentLeader waits until the stream has a leader and all copies of the stream and of its
// consumers are complete. If an incomplete copy became the only one, data would be lost.
func awaitCurrentLeader(ctx context.Context, nc *nats.Conn, name string, replicas int) (string, error) {
	tick := time.NewTicker(retryInterval)
	defer tick.Stop()
	for {
		var info struct {
			Cluster replicaSet `json:"cluster"`
		}
		try, cancel := context.WithTimeout(ctx, replyTimeout) // without a leader nobody answers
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
			return "", fmt.Errorf("%d of %d copies are current: %w", info.Cluster.countCurrent(), replicas, errors.Join(context.Cause(ctx), err))
		}
	}
}

// consumersAreCurrent reports whether every consumer of a stream has a leader, and all its copies are
// complete. A consumer has as many copies as the stream, unless its configuration asks for fewer.
func consumersAreCurrent(ctx context.Context, nc *nats.Conn, stream string, replicas int) (bool, error) {
	return allConsumers(ctx, nc, stream, func(c consumerInfo) bool {
		want := replicas
		if c.Config.Replicas > 0 {
			want = min(c.Config.Replicas, replicas)
		}
		return c.Cluster.complete(want)
	})
}

// A consumerInfo has the parts of the server's consumer info that are used here.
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

// allConsumers reports whether all consumers of a stream answer, and ok accepts each of them.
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
			return list.Total == offset, nil // the other consumers do not answer
		}
		for _, c := range list.Consumers {
			if !ok(c) {
				return false, nil
			}
		}
	}
	return true, nil
}

// ackFloors returns up to where each durable consumer of a stream has acknowledged everything.
func ackFloors(ctx context.Context, nc *nats.Conn, stream string) (map[string]uint64, error) {
	all := map[string]uint64{}
	complete, err := allConsumers(ctx, nc, stream, func(c consumerInfo) bool {
		if c.Config.Durable != "" { // other consumers may end at any time
			all[c.Name] = c.AckFloor.Stream
		}
		return true
	})
	if err == nil && !complete {
		err = errors.New("not all consumers answer")
	}
	return all, err
}
