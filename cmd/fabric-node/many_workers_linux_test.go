package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cmdtest"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A host with many workers and one processor is cut off, under the default lease.
//
// Each worker ignores SIGTERM, and waits at a named pipe that the successor opens. So it counts as
// late if it can still act then, and not if the kernel is merely slow to remove it.
func TestManyWorkersStopBeforeTheirSuccessor(t *testing.T) {
	natstest.Slow(t) // not parallel, because a starved wrapper is late
	natstest.Program(t, "timeout", "install coreutils")
	const (
		workers = 200
		worker  = `trap "" TERM; echo $$ >>pids; : <gate; echo $$ >>late`
		// Every second worker is a stray, because timeout starts a process group.
		script    = `[ $((FABRIC_WORKER_LOCAL % 2)) = 0 ] && exec sh -c "$0"; timeout 1000 sh -c "$0"; true`
		successor = `[ -e cut ] && exec 3<>gate && echo took over; echo "one of $FABRIC_WORKER_TOTAL."; exec sleep 1000`
	)

	dir := t.TempDir()
	natstest.Check(t, syscall.Mkfifo(filepath.Join(dir, "gate"), 0o600))
	pidsIn := func(name string) []string {
		text, _ := os.ReadFile(filepath.Join(dir, name)) // it may not exist
		return strings.Fields(string(text))
	}
	startHost := func(flags string, shellArgs ...string) *proc {
		args := strings.Fields("balance -k shop -p crawl " + flags + " -- sh -c")
		p := command(t, append(args, shellArgs...)...)
		p.Dir = dir
		p.Env = append(p.Env, "GOMAXPROCS=1")
		return p.start()
	}

	url := natstest.Start(t).URL()
	proxy := natstest.NewProxy(t, strings.TrimPrefix(url, "nats://"), 1)
	b := startHost("-i b -s "+url, successor)
	b.prints(`one of 1\.`)
	startHost(fmt.Sprintf("-i a -s nats://%s -n %d", proxy.Addr(), workers), script, worker)
	b.prints(fmt.Sprintf(`one of %d\.`, workers+1))
	natstest.Eventually(t, "the start of all workers", func() bool { return len(pidsIn("pids")) >= workers })

	natstest.Check(t, os.WriteFile(filepath.Join(dir, "cut"), nil, 0o600))
	proxy.Cut()
	b.prints("took over")
	natstest.Eventually(t, "the end of all workers", func() bool {
		return !slices.ContainsFunc(pidsIn("pids"), cmdtest.Alive)
	})

	if late := len(pidsIn("late")); late > 0 {
		t.Errorf("%d of %d workers ran beside their successor, want none", late, workers)
	}
}
