package doctor

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/kv"
)

const (
	// manyBehind is how many records a recorder may lack, and longBehind how long its source may be silent.
	manyBehind = 1000
	longBehind = time.Minute
)

// recorder checks the stream of the fabric's history. A fabric works without one, so its absence is no fault.
func (d *doctor) recorder(ctx context.Context) {
	info, err := d.bucket.Recorder(ctx)
	if errors.Is(err, kv.ErrNoBucket) {
		d.Found.add("history", healthy, "as an admin: fabric-node repair --history "+d.where(), "nobody records what happens")
		return
	}
	if err != nil { // only admins need to know
		return
	}
	name, before := info.Config.Name, len(d.Found)
	if info.Config.Compression != jetstream.NoCompression {
		d.Found.add("history", Warning, "as an admin: fabric-node repair "+d.where(),
			"%s is compressed: a server that is killed may lose its copy, and then reports itself as unhealthy for good", name)
	} else if found, _ := d.bucket.RepairRecorder(ctx, true); len(found) > 0 {
		d.Found.add("history", Warning, "as an admin: fabric-node repair "+d.where(), "%s does not record when members had no lease", name)
	}
	if info.Cluster != nil {
		for _, r := range info.Cluster.Replicas {
			if !r.Offline && !r.Current {
				d.Found.add("history", Warning, fmt.Sprintf("if it stays so, make the copies anew: nats stream edit -f %[1]s --replicas 1, then --replicas %[2]d", name, info.Config.Replicas),
					`%s runs, but its copy of %s is behind: if its log says "corrupt input", the copy is lost, and the server stays unhealthy`, r.Name, name)
			}
		}
	}
	for _, s := range info.Sources {
		if s.Lag > manyBehind || s.Active > longBehind {
			d.Found.add("history", Warning, "if it stays so, restart the server that leads "+name,
				"the recorder is behind by %d records, and heard nothing for %v", s.Lag, s.Active.Round(time.Second))
		}
	}
	if len(d.Found) == before {
		d.Found.add("history", healthy, "", "%d records since %s", info.State.Msgs, info.State.FirstTime.Format(time.DateTime))
	}
}
