package status

import (
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/replicas"
)

// Codes of problems with the streams that store the fabric. The fabric still works. These codes
// lack the prefix nats_, by which the alert rules recognize an outage.
const (
	CodeReplicaLost   Code = "replica_lost"   // a server with a replica is down, or was removed and not replaced
	CodeBucketFilling Code = "bucket_filling" // the bucket will soon reach its size limit
)

const (
	// replicaLossDelay is how long a replica may be out of contact. It covers a server's restart.
	replicaLossDelay = 20 * time.Second
	// bucketWarningFill is the fraction of its size limit from which the bucket is reported.
	bucketWarningFill = 0.8
)

// checkStorage reports problems with the bucket and the streams of durable messages. bucket is nil
// if the fabric does not exist. Call it before findProblems, which orders the problems.
func (f *Fabric) checkStorage(bucket *jetstream.StreamInfo, mail []*jetstream.StreamInfo) {
	if bucket == nil {
		return
	}

	f.checkBucketSize(bucket)
	f.checkReplicas("the bucket", replicas.OfStream(bucket))
	for _, info := range mail {
		f.checkReplicas("a stream of durable messages", replicas.OfStream(info))
	}
}

func (f *Fabric) checkBucketSize(bucket *jetstream.StreamInfo) {
	limit := bucket.Config.MaxBytes
	if limit <= 0 {
		return
	}
	fill := float64(bucket.State.Bytes) / float64(limit)
	if fill < bucketWarningFill {
		return
	}

	p := Problem{Severity: Warning, Fix: "raise its limit, as an admin: " + f.command("fabric edit --bucket-bytes %d", 2*limit)}
	f.addProblem(CodeBucketFilling, p, f.command("doctor"),
		"the bucket is %.0f%% full; at its limit of %d bytes, no process can join or take a lock", 100*fill, limit)
}

// checkReplicas reports the lost replicas of a stream. Each server has one problem, whatever the
// number of its streams. So the downtimes of a rolling restart do not add up to an alert.
func (f *Fabric) checkReplicas(stream string, c replicas.Contact) {
	reported := func(server string) bool {
		return slices.ContainsFunc(f.Problems, func(p Problem) bool { return p.Code == CodeReplicaLost && p.Server == server })
	}

	for _, absent := range c.Absent {
		if absent.Silence < replicaLossDelay || reported(absent.Server) {
			continue
		}
		p := Problem{Severity: Warning, Server: absent.Server, Fix: "start or replace that server, and stop no other until then"}
		f.addProblem(CodeReplicaLost, p, f.command("doctor"),
			"the replica on the server %s is unreachable, so %s has only %d of its %d replicas", absent.Server, stream, len(c.Present), c.Want)
	}

	if c.Unassigned > 0 && !reported("") {
		p := Problem{Severity: Warning, Fix: "add a server with a new name, and stop no other until then"}
		f.addProblem(CodeReplicaLost, p, f.command("doctor"),
			"%s has only %d of its %d replicas, because the cluster has too few servers", stream, len(c.Present), c.Want)
	}
}
