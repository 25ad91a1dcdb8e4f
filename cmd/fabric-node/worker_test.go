//go:build unix

package main

import (
	"bytes"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cmdtest"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

var (
	workerMembers = flag.Int("workers.members", 6, "processes of TestWorkersNeverOverlap")
	workerFaults  = flag.Int("workers.faults", 8, "faults of TestWorkersNeverOverlap")
)

// workerScript takes a symbolic link that is named after its index and points to the number of its process, so
// that nobody ever sees the one without the other. If a worker that is still alive has the link, the script
// writes a line into the file overlaps. A worker whose parent was killed gets SIGKILL from
// the kernel. From then on it does nothing any more, and does not count, though a busy machine may need a while to
// remove it: its flags (field 9 of stat) say that it exits, or SIGKILL is pending (field 31).
const workerScript = `
mine="$DIR/$FABRIC_WORKER_INDEX"
if ! ln -s $$ "$mine" 2>/dev/null; then
	other=$(readlink "$mine" || echo gone) # it ended just now
	set -- $(sed 's/.*) //' "/proc/$other/stat" 2>/dev/null) # one look: it may end now
	if [ $# -gt 0 ]; then
		[ "$1" = Z ] || [ "$1" = X ] || [ $(($7 & 4 | ${29} & 256)) -ne 0 ] || alive="state $1"
	elif [ ! -e /proc/self/stat ] && kill -0 "$other" 2>/dev/null; then
		alive="state unknown"
	fi
	[ -z "$alive" ] || echo "index $FABRIC_WORKER_INDEX is $other's ($alive), and $FABRIC_PID starts $$" >>"$DIR/overlaps"
fi
ln -sf $$ "$mine"
trap 'rm -f "$mine"; exit 0' TERM
echo "$FABRIC_WORKER_INDEX of $FABRIC_WORKER_TOTAL" >>"$DIR/starts"
while :; do sleep 1 >/dev/null 2>&1 & wait; done # TERM ends the wait at once, and the processor has little to do
`

// TestWorkersNeverOverlap kills, restarts and cuts off members that run workers: no two
// workers ever run for one index, and each time all indices are run again.
func TestWorkersNeverOverlap(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	dir := t.TempDir()
	addr := natsServer(t, &server.Options{JetStream: true})
	type memberProcess struct {
		*exec.Cmd
		cut *atomic.Bool
		log *bytes.Buffer
	}
	start := func(i int) memberProcess {
		m := memberProcess{cut: new(atomic.Bool), log: new(bytes.Buffer)}
		m.Cmd = exec.Command("fabric-node", "balance", "-i", fmt.Sprint("m", i), "-n", "2", "-s", "nats://"+relay(t, addr, m.cut),
			"--ttl", "2s", "--timeout", "20s", "--", "sh", "-c", workerScript)
		m.Env = append(os.Environ(), "DIR="+dir)
		m.Stderr = m.log
		if err := m.Start(); err != nil {
			t.Fatal(err)
		}
		return m
	}
	var members []memberProcess
	for i := range *workerMembers {
		members = append(members, start(i))
	}
	defer func() {
		for _, m := range members {
			m.Process.Signal(syscall.SIGTERM)
		}
		for _, m := range members {
			if m.Wait(); t.Failed() {
				t.Logf("%s", m.log)
			}
		}
	}()
	total := 2 * len(members)
	// complete waits until a worker runs for each index.
	complete := func() {
		t.Helper()
		tick := time.NewTicker(20 * time.Millisecond)
		defer tick.Stop()
		running := 0
		for limit := time.Now().Add(patience); time.Now().Before(limit); <-tick.C {
			running = 0
			for i := range total {
				pid, err := os.Readlink(filepath.Join(dir, fmt.Sprint(i)))
				if err == nil && running == i && alive(pid) {
					running++
				}
			}
			if running == total {
				return
			}
		}
		t.Fatalf("after %v only the first %d of %d indices have a worker", patience, running, total)
	}
	complete()
	r := rand.New(rand.NewPCG(1, 2))
	for range *workerFaults {
		i := r.IntN(len(members))
		switch m := members[i]; r.IntN(3) {
		case 0:
			m.Process.Kill()
			m.Wait()
			members[i] = start(i)
		case 1:
			m.Process.Signal(syscall.SIGTERM)
			m.Wait()
			members[i] = start(i)
		case 2:
			m.cut.Store(true)
			time.AfterFunc(3*time.Second, func() { m.cut.Store(false) })
		}
		complete()
	}
	if text, err := os.ReadFile(filepath.Join(dir, "overlaps")); err == nil {
		t.Errorf("overlaps:\n%s", text)
	}
	starts, _ := os.ReadFile(filepath.Join(dir, "starts"))
	t.Logf("%d members, %d faults, %d workers started", len(members), *workerFaults, bytes.Count(starts, []byte("\n")))
}

var alive = cmdtest.Alive
