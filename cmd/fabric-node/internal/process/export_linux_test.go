package process

import (
	"sync"
	"testing"
)

var (
	CountReads = countReads
	Need       = need
)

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
