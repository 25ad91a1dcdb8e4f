package streamcopy

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/base/pause"
	"github.com/natsfabric/natsfabric/internal/base/progress"
	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
)

// assignmentTimeout is how long a cluster may take to list a restored consumer. A server repeats its
// request for that after 5 s.
const assignmentTimeout = 10 * time.Second

// ProbeReplicas creates an empty stream, waits for its replicas, and deletes it. Only the system
// account can count the servers, and a cluster still places replicas on one that has just crashed.
func (c Client) ProbeReplicas(ctx context.Context, name string, replicas int) error {
	limited, cancel := context.WithTimeout(ctx, 2*placementTimeout)
	defer cancel()
	config := jetstream.StreamConfig{Name: name, Replicas: replicas, MaxBytes: 1024} // an account may require a size
	err := retryPlacement(limited, func() error { return c.Retry(limited, "STREAM.CREATE."+name, config, nil) })
	if err == nil {
		_, _, err = c.awaitReplicas(limited, name, replicas, nil)
	}
	progress.Report(ctx)

	cleanup, cancelCleanup := context.WithTimeout(context.WithoutCancel(ctx), placementTimeout)
	defer cancelCleanup()
	return cmp.Or(err, c.DeleteStream(cleanup, name))
}

// replicate scales a stream that was just created from a snapshot, and returns its consumers.
func (c Client) replicate(ctx context.Context, cp Copy) ([]Consumer, error) {
	// A cluster confirms a restore before it has assigned the consumers.
	stream, consumers, err := c.awaitReplicas(ctx, cp.Name, 1, cp.Consumers)
	if err != nil || cp.Replicas <= 1 {
		return consumers, err
	}

	if cp.OnSlowReplicas != nil {
		timer := time.AfterFunc(slowReplicasDelay, cp.OnSlowReplicas)
		defer timer.Stop()
	}
	if stream.Config.IsQueue() {
		if err := c.inheritReplicas(ctx, cp.Name, consumers); err != nil {
			return nil, err
		}
	}
	if err := c.UpdateStream(ctx, cp.Name, func(config Config) { config.SetInt("num_replicas", int64(cp.Replicas)) }); err != nil {
		return nil, fmt.Errorf("%d replicas: %w", cp.Replicas, err)
	}
	_, consumers, err = c.awaitReplicas(ctx, cp.Name, cp.Replicas, consumers)
	return consumers, err
}

// inheritReplicas makes consumers that have their own number of replicas follow that of their
// stream. The consumers of a work queue or an interest stream must have as many replicas as the
// stream. The servers scale such a stream anyway, and it then never keeps a leader.
func (c Client) inheritReplicas(ctx context.Context, stream string, consumers []Consumer) error {
	for _, consumer := range consumers {
		if consumer.Config.Int("num_replicas") == 0 {
			continue
		}

		consumer.Config.SetInt("num_replicas", 0)
		request := map[string]any{"stream_name": stream, "config": consumer.Config, "action": "update"}
		err := c.Retry(ctx, "CONSUMER.CREATE."+stream+"."+consumer.Name, request, nil)
		expired := !consumer.IsDurable() && jsapi.HasCode(err, jetstream.JSErrCodeConsumerDoesNotExist)
		if err != nil && !expired {
			return fmt.Errorf("replicas of consumer %s: %w", consumer.Name, err)
		}
	}
	return nil
}

// awaitReplicas waits until a stream and its consumers have leaders, and all their replicas are up
// to date. The consumers include those in want, unless they have expired.
func (c Client) awaitReplicas(ctx context.Context, name string, replicas int, want []Consumer) (StreamInfo, []Consumer, error) {
	var catchUp progress.CatchUp
	for began := time.Now(); ; {
		stream, err := c.ReadStream(ctx, name)
		if err != nil {
			return stream, nil, err
		}

		catchUp.Observe(ctx, &stream.Cluster.ClusterInfo)
		pending := fmt.Sprintf("%d of %d replicas are current", stream.Cluster.countCurrent(), replicas)
		if stream.Cluster.complete(replicas) {
			list, err := c.ListConsumers(ctx, name)
			if err != nil {
				return stream, nil, err
			}
			pending = cmp.Or(absentConsumer(list.Consumers, want, time.Since(began)), laggingConsumer(stream, list, replicas))
			if pending == "" && len(list.Missing) == 0 && !list.Changed {
				return stream, list.Consumers, nil
			}
		}

		pending = cmp.Or(pending, "not all consumers reply")
		progress.Describe(ctx, "%s: %s", name, pending)
		if err := pause.For(ctx, retryInterval); err != nil {
			return stream, nil, fmt.Errorf("%s: %w", pending, err)
		}
	}
}

// absentConsumer describes a consumer in want that is not listed, or returns "". One with an inactive
// threshold may have expired, so it counts only for a while.
func absentConsumer(listed, want []Consumer, waited time.Duration) string {
	names := map[string]bool{}
	for _, c := range listed {
		names[c.Name] = true
	}

	for _, c := range want {
		threshold := c.InactiveThreshold()
		mayHaveExpired := threshold > 0 && waited > min(threshold, assignmentTimeout)
		if !names[c.Name] && !mayHaveExpired {
			return "consumer " + c.Name + " does not reply"
		}
	}
	return ""
}

// laggingConsumer describes a consumer that lacks a current replica, or returns "".
func laggingConsumer(stream StreamInfo, list ConsumerList, replicas int) string {
	for _, c := range list.Consumers {
		n := replicas
		switch own := int(c.Config.Int("num_replicas")); {
		case stream.Config.IsQueue():
		case own > 0:
			n = min(own, replicas)
		case !c.IsDurable(): // the servers do not replicate an ephemeral consumer by default
			n = 1
		}
		if set := list.replicas[c.Name]; !set.complete(n) {
			return fmt.Sprintf("%d of %d replicas of consumer %s are current", set.countCurrent(), n, c.Name)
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
