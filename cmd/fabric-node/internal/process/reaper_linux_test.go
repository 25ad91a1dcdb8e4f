package process

import (
	"fmt"
	"os/exec"
	"syscall"
	"testing"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cmdtest"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Process 1 of a container adopts the orphans of health checks while it runs no command.
func TestOrphansAreReapedWithoutACommand(t *testing.T) {
	need(t)
	defer ManageOrphans()()
	for range 2 { // the second one ends after the first scan
		orphan := exec.Command("true")
		orphan.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		natstest.Check(t, orphan.Start())
		natstest.Eventually(t, "the zombie to be reaped", func() bool { return !cmdtest.Exists(fmt.Sprint("/proc/", orphan.Process.Pid)) })
	}
}
