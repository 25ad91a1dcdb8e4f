//go:build unix

package process

import (
	"errors"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"
)

const sigContinue = syscall.SIGCONT

// signalNames are the signals that can tell a command of a loss or a change, instead of stopping it.
var signalNames = map[string]syscall.Signal{
	"HUP": syscall.SIGHUP, "INT": syscall.SIGINT, "QUIT": syscall.SIGQUIT, "TERM": syscall.SIGTERM,
	"USR1": syscall.SIGUSR1, "USR2": syscall.SIGUSR2, "WINCH": syscall.SIGWINCH,
}

// DieOf ends this process by a signal that it has got, as if the process had not caught it. Only then a
// shell ends its script after INT, and systemd treats a TERM as a normal stop. DieOf returns if the
// process goes on: process 1 of a container does not end by the signal, and QUIT is not repeated because
// it would print every goroutine.
func DieOf(sig syscall.Signal) {
	if os.Getpid() == 1 || sig == syscall.SIGQUIT {
		return
	}
	signal.Reset(sig)
	if syscall.Kill(os.Getpid(), sig) == nil {
		time.Sleep(time.Second) // the process ends here, unless it has ignored sig from the start
	}
}

func setProcessGroup(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	dieWithParent(cmd.SysProcAttr)
}

// signalGroup sends sig to all processes of the group. It is no error if there are none.
func signalGroup(pgid int, sig syscall.Signal) error {
	err := syscall.Kill(-pgid, sig)
	if errors.Is(err, syscall.ESRCH) || errors.Is(err, syscall.EPERM) && onlyZombies(pgid) {
		return nil
	}
	return err
}

// groupGone reports whether the process group has no process left. Orphans of the group may have become
// our children. They count as processes until somebody has waited for them, so groupGone does that. It
// must not be called before the group's first process has been waited for.
func groupGone(pgid int) bool {
	for {
		pid, err := syscall.Wait4(-pgid, nil, syscall.WNOHANG, nil)
		if err != nil && !errors.Is(err, syscall.EINTR) || pid == 0 {
			break
		}
	}
	err := syscall.Kill(-pgid, 0)
	return errors.Is(err, syscall.ESRCH) || errors.Is(err, syscall.EPERM) && onlyZombies(pgid)
}
