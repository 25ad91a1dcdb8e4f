//go:build unix

package process

import (
	"bufio"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"sync"
	"syscall"
)

// A process that gets SIGKILL cannot stop its commands, and they would keep running next to their successors. So fabric-node
// starts a second process, the keeper, before its first command. The keeper is this program under another name. It reads from a
// pipe which process groups are running: a line with a group's ID adds the group, and one with the negated ID removes it. The
// kernel closes the pipe when fabric-node ends, however it ends, and the keeper then kills what is left.

// A keeperClient starts the keeper, and tells it the groups.
type keeperClient struct {
	mu      sync.Mutex // guards the fields below
	enabled bool
	groups  map[int]bool
	current *keeperProcess // nil while there is no keeper
}

// A keeperProcess is a keeper that has been started.
type keeperProcess struct {
	*os.Process
	pipe   *os.File
	exited chan struct{}
}

var keeper = keeperClient{groups: map[int]bool{}}

// EnableKeeper makes [Run] start a keeper. The program must begin with [RunAsKeeper], and call stop before it exits.
func EnableKeeper() (stop func()) {
	keeper.mu.Lock()
	defer keeper.mu.Unlock()
	keeper.enabled = os.Getpid() != 1 // when process 1 of a container ends, the kernel kills all others
	return keeper.stop
}

// ensureRunning starts a keeper unless there is one. A command can run without it, so a failure is only logged.
func (k *keeperClient) ensureRunning(log *slog.Logger) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.enabled || k.current != nil {
		return
	}
	if err := k.start(log); err != nil {
		log.Warn("cannot start "+KeeperName+", so child processes would survive if fabric-node were killed", "err", err)
	}
}

// start starts a keeper, and does not wait until that reads its pipe. The caller holds k.mu.
func (k *keeperClient) start(log *slog.Logger) error {
	path, err := ownExecutable()
	if err != nil {
		return err
	}
	out, in, err := os.Pipe()
	if err != nil {
		return err
	}
	defer out.Close()
	cmd := &exec.Cmd{
		Path: path, Args: []string{KeeperName, markPrefix}, Env: []string{"GOMAXPROCS=1"}, Dir: "/", Stdin: out, Stderr: os.Stderr,
		SysProcAttr: &syscall.SysProcAttr{Setsid: true}, // a signal to the group or the terminal of fabric-node must not reach it
	}
	err = startExecChild(func() (int, error) {
		if err := cmd.Start(); err != nil {
			return 0, err
		}
		return cmd.Process.Pid, nil
	})
	if err != nil {
		in.Close()
		return err
	}
	p := &keeperProcess{Process: cmd.Process, pipe: in, exited: make(chan struct{})}
	k.current = p
	go func() {
		defer close(p.exited)
		err := cmd.Wait()
		forgetExecChild(p.Pid)
		k.mu.Lock()
		defer k.mu.Unlock()
		in.Close()
		k.current = nil
		if k.enabled && len(k.groups) > 0 {
			log.Warn(KeeperName+" has ended; until the next command starts, child processes would survive if fabric-node were killed", "err", err)
		}
	}()
	for group := range k.groups {
		k.send(group)
	}
	return nil
}

// watch makes the keeper kill the group if this process ends.
func (k *keeperClient) watch(group int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.groups[group] = true
	k.send(group)
}

// forget undoes watch.
func (k *keeperClient) forget(group int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.groups, group)
	k.send(-group)
}

// send writes a line to the keeper. A keeper that misses one could kill a group whose ID was reused, so it is killed itself. The
// caller holds k.mu.
func (k *keeperClient) send(line int) {
	if k.current == nil {
		return
	}
	if err := writeWithoutWaiting(k.current.pipe, fmt.Appendln(nil, line)); err != nil {
		_ = k.current.Kill()
	}
}

// writeWithoutWaiting writes a short line to a pipe from os.Pipe, and fails if that is full. A
// deadline would not do, because it can pass while this process waits for a processor.
func writeWithoutWaiting(pipe *os.File, line []byte) error {
	conn, err := pipe.SyscallConn()
	if err != nil {
		return err
	}

	var writeErr error
	err = conn.Write(func(fd uintptr) (done bool) {
		_, writeErr = syscall.Write(int(fd), line)
		return true
	})
	return errors.Join(err, writeErr)
}

// stop ends and reaps a keeper that has nothing to do. Otherwise process 1 would inherit it, which in a container may never reap it.
func (k *keeperClient) stop() {
	k.mu.Lock()
	p, idle := k.current, len(k.groups) == 0
	k.enabled = false
	k.mu.Unlock()
	if p != nil && idle && p.Kill() == nil {
		<-p.exited
	}
}

// RunAsKeeper reports whether this process was started as a keeper. If so, it returns when the keeper's work is done.
func RunAsKeeper() bool {
	if len(os.Args) != 2 || os.Args[0] != KeeperName || len(os.Args[1]) != len(markPrefix) { // a short mark would match other processes
		return false
	}
	// A service manager may signal all processes of a unit, and fabric-node still needs its keeper while it shuts down.
	signal.Ignore(syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGPIPE)
	setProcessName(KeeperName)
	groups := map[int]bool{}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if group, _ := strconv.Atoi(lines.Text()); group > 1 {
			groups[group] = true
		} else {
			delete(groups, -group)
		}
	}
	killed, err := killAbandoned(groups, os.Args[1])
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	if err != nil {
		log.Error("fabric-node has ended, and a process of its command cannot be stopped: stop it as its user or as root", "err", err)
	} else if killed {
		log.Error("killed the command and its child processes", "why", "fabric-node has ended without stopping them")
	}
	return true
}

// killAbandoned kills the groups, and on Linux also the processes that have left them. It reports whether there were any.
func killAbandoned(groups map[int]bool, mark string) (killed bool, err error) {
	signaled := map[int]bool{}
	kill := func(target int) {
		if signaled[target] {
			return
		}
		signaled[target] = true
		if killErr := syscall.Kill(target, syscall.SIGKILL); killErr == nil {
			killed = true
		} else if !errors.Is(killErr, syscall.ESRCH) && !onlyZombies(-target) {
			err = fmt.Errorf("kill %d: %w", target, killErr)
		}
	}
	for range maxSignalRounds {
		before := len(signaled)
		procs := abandonedProcesses(groups, mark) // first, because a stray may be recognizable only by its parent
		for group := range groups {
			kill(-group)
		}
		for _, p := range procs {
			kill(-p.pid) // the group that it leads, if any
			kill(p.pid)
		}
		if len(signaled) == before {
			break
		}
	}
	return killed, err
}
