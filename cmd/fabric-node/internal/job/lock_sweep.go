package job

import (
	"context"
	"sync"

	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/locksweep"
	"github.com/natsfabric/natsfabric/internal/coordination/record/lockrecord"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// startLockSweep removes abandoned locks while the command runs, because the fabric may have no process
// that lives long enough to do so. Call wait after the lock is released.
func (s *supervisor) startLockSweep(ctx context.Context) (wait func()) {
	own := lockrecord.Key(s.name)
	sweeper := locksweep.Sweeper{
		Session: inside.Host(s.member.Node()).Session, Logger: s.app.Log, Marker: bucketkey.BriefLockSweep,
		InUse: func(key string) bool { return key == own },
	}

	var wg sync.WaitGroup
	wg.Go(func() {
		sweeper.RunBriefly(ctx, func(locks int) {
			s.app.Log.Warn("removing the locks of processes that have ended: this may delay the exit by their lease", "locks", locks)
		})
	})
	return wg.Wait
}
