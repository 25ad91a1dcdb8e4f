//go:build unix

package main

import (
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// These rows of TestCommandContract are about what real programs and scripts do.

func (c *contractCell) checkIdleLeftover() {
	a := c.startPair(workLeavesSleep, "-q")
	c.touch("go")
	c.checkHandover()
	if strings.Contains(a.log.String(), "left running") {
		c.t.Error("the wrapper has waited for sleep")
	}
}

func (c *contractCell) checkUnmarkedDaemonIsStopped() {
	c.startPair(workHidesADaemon, "--grace", "1s").Process.Signal(syscall.SIGTERM)
	c.checkHandover()
}

func (c *contractCell) checkUnmarkedDaemonIsSpared() {
	c.touch("go")
	a := c.prepare("a", workHidesADaemon).start()
	a.prints("a daemon keeps running.*" + contractWorkName)
	if c.exitsWithWork {
		a.exits(exit.OK)
	} else {
		c.await("successor") // stopping a later command must spare it too
		a.stop()
	}

	c.touch("ping")
	c.await("daemon is alive")
}

// checkOneSIGTERM stops a command that runs under a second wrapper, and that starts a cleanup.
func (c *contractCell) checkOneSIGTERM() {
	c.writeCommand(strings.Replace(workScript, "exec ", "exec </dev/null fabric-node lock inner -- ", 1))
	a := c.prepare("a", workCleansUp).start()
	c.await("started")
	a.stop()
	if got, want := c.await("cleanup:"), "<nil>, 0 more signals"; got != want {
		c.t.Errorf("the cleanup ended with %q, want %q", got, want)
	}
}

// checkStopSignal checks that a worker gets no signal until its parent has exited.
func (c *contractCell) checkStopSignal(stop func(a *proc)) {
	flags := []string{"--stop-signal", "QUIT"}
	if c.hasProtocol { // the signal follows only after this time
		flags = append(flags, "--grace", "1s")
	}
	stop(c.startPair(workHasAWorker, flags...))
	c.checkHandover("finished\nworker got SIGTERM\n")
}

// checkCommandSignaledFirst stops the wrapper as pm2 does, which signals every process, the
// children first.
func (c *contractCell) checkCommandSignaledFirst(sig syscall.Signal) {
	if signal.Ignored(sig) {
		c.t.Skipf("the command would inherit that %v is ignored; run the test in the foreground", sig)
	}
	c.writeCommand(strings.Replace(workScript, "exec ", `echo "pid $$" >>events; exec `, 1))
	a := c.prepare("a", workIdles, c.giveUpFlags...).start()
	c.await("started")
	pid := natstest.Must(strconv.Atoi(c.await("pid")))(c.t)

	began := time.Now()
	natstest.Check(c.t, syscall.Kill(pid, sig))
	time.Sleep(50 * time.Millisecond)
	a.Process.Signal(sig)
	if gap := time.Since(began); gap > 150*time.Millisecond {
		c.t.Skipf("the machine was starved of CPU, so the signals were %v apart; run this test alone", gap)
	}
	a.code()

	if !c.failsIfSignaledLast && c.exitsWithWork && a.ProcessState.Exited() {
		c.t.Errorf("the wrapper ended with %v, want the signal %v", a.ProcessState, sig)
	}
	c.checkWorkIsResumed()
	if history := c.query("history"); !c.failsIfSignaledLast && strings.Contains(history, "exit code") {
		c.t.Errorf("the history has a failure, want none:\n%s", history)
	}
}

func (c *contractCell) checkClosedOutput() {
	var flags []string
	if c.name == "consume" {
		flags = []string{"--attempts", "1"}
	}
	a := c.prepare("a", workPrints, flags...)
	a.pipe(&a.Stdout).Close()
	a.start().exits(exit.Signal + int(syscall.SIGPIPE))
	if !c.exitsWithWork {
		a.prints("its output is closed")
	}
	c.checkWorkIsResumed()
}

// checkWorkIsResumed checks that the work of host a, which has exited, counts as neither done nor failed.
func (c *contractCell) checkWorkIsResumed() {
	if c.isJob {
		until(c.t, "interrupted", func() string { return c.query("job show work") })
	}
	c.writeCommand(workScript)
	natstest.Check(c.t, os.MkdirAll(filepath.Join(c.dir, "first"), 0o700))
	c.prepare("b", workIdles).start()
	c.awaitFirstAttempt("successor")
}

func (c *contractCell) checkSuspensionIsRefused() {
	a := c.prepare("a", workIdles).start()
	c.await("started")
	a.Process.Signal(syscall.SIGTSTP)
	a.prints("Ctrl-Z is ignored")
}

// useManualScript makes the first script of the manual the command. serve is the body of its server.
func (c *contractCell) useManualScript(serve string) {
	page := natstest.Must(os.ReadFile("../../docs/commands.md"))(c.t)
	c.writeCommand(string(regexp.MustCompile("(?s)```sh\n(.*?)```").FindSubmatch(page)[1]))
	c.writeScript("serve", "#!/bin/sh\n"+serve+"\n")
	c.writeScript("flush-log", "#!/bin/sh\necho flushed >>events\n")
}

func (c *contractCell) checkManualScriptIsResumed() {
	c.useManualScript(`trap 'sleep 0.2; echo stopped >>events; exit 0' TERM; head -n 1 >input; echo started >>events; while :; do sleep 0.2; done`)
	a := c.prepare("a", workIdles, "--grace", "3s")
	a.Stdin = c.openInput()
	a.start()
	c.await("started")

	input := string(natstest.Must(os.ReadFile(filepath.Join(c.dir, "input")))(c.t))
	switch {
	case c.hasProtocol:
		contains(c.t, "the input of the script's program", input, `"type":`)
	case c.takesStdin, c.name == "consume":
		contains(c.t, "the input of the script's program", input, "hello")
	}

	a.stop()
	if got, want := c.events(), "started\nstopped\nflushed\n"; got != want {
		c.t.Errorf("the script did %q, want %q", got, want)
	}
	c.checkWorkIsResumed()
}

func (c *contractCell) checkManualScriptFails() {
	c.useManualScript("exit 7")
	c.prepare("a", workIdles).start().exits(7)
}
