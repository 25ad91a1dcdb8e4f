package process

import (
	"runtime"
	"sync"
	"testing"
)

var (
	CountReads = countReads
	Need       = need
)

// UseOneProcessor lasts until the test ends. The number of processors affects how many scans share
// a snapshot, so a count of reads would otherwise depend on the machine. No command may be running.
func UseOneProcessor(t *testing.T) {
	processors := runtime.GOMAXPROCS(1)
	turns := sharedScans.turns
	sharedScans.turns = newTurns()
	t.Cleanup(func() {
		sharedScans.turns = turns
		runtime.GOMAXPROCS(processors)
	})
}

// BlockScans makes every new scan wait, as if a read of /proc hung, until unblock is called or the
// test ends. The test must not be parallel.
func BlockScans(t *testing.T) (unblock func()) {
	for range cap(sharedScans.turns) { // this waits for the running scans
		sharedScans.turns <- struct{}{}
	}
	unblock = sync.OnceFunc(func() {
		for range cap(sharedScans.turns) {
			sharedScans.leave()
		}
	})
	t.Cleanup(unblock)
	return unblock
}
