package workerpool

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cmdtest"
	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/process"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// An index is given back when the strays of its worker are gone.
func TestStraysOfAWorkerAreStopped(t *testing.T) {
	if _, err := exec.LookPath("timeout"); err != nil {
		t.Skip("install the program that the test runs:", err)
	}
	dir := t.TempDir()
	p, share := newTestPool(t, dir, process.Grace{Finish: time.Minute})
	p.app.Stdout, p.app.Stderr = nil, nil // no pipe that the strays hold
	p.argv = []string{"sh", "-c", `timeout 1000 sh -c 'echo $$ >"$1/pid"; : >"$1/$FABRIC_WORKER_INDEX"; exec sleep 1000' sh "$1"; true`, "sh", dir}
	s := &balance.Share{First: 0, Workers: 1, Total: 1}
	share.Store(s)
	p.applyShare(*s)
	started(t, dir, "0")
	pid := natstest.Must(os.ReadFile(filepath.Join(dir, "pid")))(t)
	p.revoke(t.Context(), []int{0})
	if cmdtest.Alive(strings.TrimSpace(string(pid))) {
		t.Error("the work goes on")
	}
}
