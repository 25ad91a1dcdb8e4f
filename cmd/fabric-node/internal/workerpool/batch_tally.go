package workerpool

import (
	"cmp"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/placement"
)

// A batchTally sums up the announcements of a batch's hosts. A success counts permanently. A
// failure counts only while its host is waiting with it, because the others then take over, and
// may succeed under the same total.
type batchTally struct {
	succeeded map[int]placement.Set // by total
	failed    map[fabric.PID]doneShare
}

func newBatchTally() *batchTally {
	return &batchTally{succeeded: map[int]placement.Set{}, failed: map[fabric.PID]doneShare{}}
}

// add records the newest announcement of a host.
func (t *batchTally) add(host fabric.PID, share doneShare) {
	if share.code != exit.OK {
		t.failed[host] = share
		return
	}
	t.dropFailure(host)
	t.succeeded[share.total] = t.succeeded[share.total].Union(share.indices)
}

func (t *batchTally) dropFailure(host fabric.PID) { delete(t.failed, host) }

// result reports whether every index of total has run. code is 0 if all of them have succeeded.
func (t *batchTally) result(total int) (code int, complete bool) {
	run := t.succeeded[total]
	if run.Count() == total {
		return exit.OK, true
	}

	for _, share := range t.failed {
		if share.total == total {
			run = run.Union(share.indices)
			code = cmp.Or(code, share.code)
		}
	}
	return code, run.Count() == total
}
