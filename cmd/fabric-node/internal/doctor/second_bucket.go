package doctor

import (
	"context"
	"errors"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/bucketcheck"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

// singleBucket reports whether all members that the doctor can reach use its bucket. If not, the
// other checks of the bucket would mislead, for example by advising to create it. It also reports
// false if the bucket is silent.
func (d *doctor) singleBucket(ctx context.Context, cfg fabric.Config) bool {
	checker := bucketcheck.Checker{Conn: d.nc, Subjects: wire.NewSubjects(cfg.Cluster, cfg.Env, string(d.pid)), Bucket: d.bucket, Cluster: cfg.Cluster, Env: cfg.Env}
	err := checker.Check(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		// checkBucket would send the same request, and wait for the whole timeout again.
		d.Found.add("bucket", Critical, d.jetStreamFix(err), "%v", err)
		return false
	}

	second, found := errors.AsType[*kv.SecondBucketError](err) // other checks report the other errors
	if found {
		d.Found.add("domain", Critical, second.Fix(), "%s", second.Problem())
	}
	return !found
}
