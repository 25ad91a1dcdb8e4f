package process

import (
	"log/slog"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cmdtest"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/testenv"
)

func TestMain(m *testing.M) {
	if !RunAsKeeper() {
		testenv.Main(m)
	}
}

func currentKeeper() *keeperProcess {
	keeper.mu.Lock()
	defer keeper.mu.Unlock()
	return keeper.current
}

// When its pipe closes, the keeper kills every process of the commands, and nothing else. That holds for a keeper that replaces
// a killed one too.
func TestKeeperKillsWhatIsLeft(t *testing.T) {
	need(t, "setsid", "env")
	defer EnableKeeper()()
	r := start(t, Spec{}, `
		env -i sleep 1000 & echo $!
		(setsid sleep 1000 & echo $!)
		env -i setsid sleep 1000 & echo $!
		wait`)
	pids := map[string]string{"in the group": r.line(), "an orphan with the mark": r.line(), "a child without the mark": r.line()}
	first := currentKeeper()
	natstest.Check(t, first.Kill())
	<-first.exited
	start(t, Spec{}, "true").result()
	second := currentKeeper()
	natstest.Eventually(t, "the keeper's name", func() bool {
		name, _ := os.ReadFile("/proc/" + strconv.Itoa(second.Pid) + "/comm")
		return strings.TrimSpace(string(name)) == KeeperName
	})
	second.pipe.Close() // as the kernel does when fabric-node is killed
	natstest.Await(t, "the end of the keeper", second.exited)
	for what, pid := range pids {
		natstest.Eventually(t, "the end of a process: "+what, func() bool { return !cmdtest.Alive(pid) })
	}
	r.result()
}

func TestIdleKeeperEndsWithTheProgram(t *testing.T) {
	stop := EnableKeeper()
	start(t, Spec{}, "true").result()
	pid := strconv.Itoa(currentKeeper().Pid)
	if stop(); cmdtest.Exists("/proc/" + pid) {
		t.Error("the keeper has not been reaped")
	}
}

// BenchmarkKeeper measures what the keeper adds to an invocation of fabric-node: its start before the command, and its end.
func BenchmarkKeeper(b *testing.B) {
	for b.Loop() {
		stop := EnableKeeper()
		keeper.ensureRunning(slog.Default())
		stop()
	}
}

// A busy machine may delay a write for any time. That says nothing about the keeper.
func TestKeeperSurvivesADelayedWrite(t *testing.T) {
	defer EnableKeeper()()
	keeper.ensureRunning(slog.Default())
	first := currentKeeper()

	locked := make(chan struct{})
	go natstest.Must(first.pipe.SyscallConn())(t).Write(func(uintptr) bool {
		close(locked)
		time.Sleep(short) // other writes wait meanwhile
		return true
	})
	<-locked
	keeper.forget(os.Getpid())

	select {
	case <-first.exited:
		t.Error("the keeper was killed")
	case <-time.After(short):
	}
}

// A keeper that does not read blocks no command. It is killed when its pipe is full.
func TestPausedKeeperIsKilled(t *testing.T) {
	defer EnableKeeper()()
	keeper.ensureRunning(slog.Default())
	natstest.Check(t, currentKeeper().Signal(syscall.SIGSTOP))
	natstest.Eventually(t, "the end of the keeper", func() bool {
		for range 10000 {
			keeper.forget(os.Getpid())
		}
		return currentKeeper() == nil
	})
}
