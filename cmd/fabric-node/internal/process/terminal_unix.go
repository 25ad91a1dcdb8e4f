//go:build unix

package process

import (
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/term"
)

// A command has a process group of its own, so the terminal treats it as a background job: when the command
// asks for a password there, the system stops it. fabric-node then lends it the terminal, as a shell does for
// fg, until the command ends or is suspended. While a command does not ask for the terminal, fabric-node
// keeps it and acts on Ctrl-C.

// terminalPollInterval is how often fabric-node checks whether the command waits for the terminal.
const terminalPollInterval = time.Second

// A terminal is the terminal of this process. It records whether the command has the terminal now.
type terminal struct {
	fd         int
	lent       bool
	warned     bool        // a warning has said that the command waits for the terminal
	savedState *term.State // the terminal's settings before it was lent for the first time
}

// lendTerminal lends the command the terminal whenever the command needs it, until stop is closed. It then
// takes the terminal back, and reports whether the command had it. Without a terminal it returns at once.
func (c *Child) lendTerminal(stop <-chan struct{}) (had bool) {
	fd, err := unix.Open("/dev/tty", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false // there is no terminal
	}
	defer unix.Close(fd)
	tty := &terminal{fd: fd}
	changed := make(chan os.Signal, 1) // capacity 1: one look finds the current state, however many signals came
	signal.Notify(changed, syscall.SIGCHLD)
	defer signal.Stop(changed)
	tick := time.NewTicker(terminalPollInterval)
	defer tick.Stop()
	for {
		tty.handleStop(c)
		select {
		case <-changed:
		case <-tick.C:
		case <-stop:
			had = tty.lent
			if had && c.signal != 0 && tty.savedState != nil { // the command may have turned echo off to read a password
				_ = term.Restore(tty.fd, tty.savedState)
			}
			tty.takeBack()
			return had
		}
	}
}

// handleStop lends the terminal to a command that is stopped because it needs the terminal. If the command was
// suspended while it had the terminal, serve suspends this process as well.
func (tty *terminal) handleStop(c *Child) {
	switch sig := stopSignal(c.pid); {
	case sig == syscall.SIGTTIN, sig == syscall.SIGTTOU:
		owner, err := unix.IoctlGetInt(tty.fd, unix.TIOCGPGRP)
		switch {
		case err != nil:
		case owner == unix.Getpgrp() || owner == c.pid:
			tty.lend(c)
		case !tty.warned:
			tty.warned = true
			c.log.Warn("the command is stopped: it asks at the terminal, which others have now; bring fabric-node to the foreground (fg)", "group", c.pid)
		}
	case sig == syscall.SIGTSTP && tty.lent: // Ctrl-Z is meant for this process as well
		tty.takeBack()
		suspendOwnGroup()
		if owner, err := unix.IoctlGetInt(tty.fd, unix.TIOCGPGRP); err == nil && owner == unix.Getpgrp() {
			tty.lend(c)
		} else {
			signalGroup(c.pid, sigContinue)
		}
	}
}

func (tty *terminal) lend(c *Child) {
	if tty.savedState == nil {
		tty.savedState, _ = term.GetState(tty.fd)
	}
	signal.Ignore(syscall.SIGTTOU) // else the system stops us when we log or take the terminal back
	if err := unix.IoctlSetPointerInt(tty.fd, unix.TIOCSPGRP, c.pid); err != nil {
		c.log.Warn("the command is stopped: it cannot have the terminal", "group", c.pid, "err", err)
		return
	}
	tty.lent = true
	signalGroup(c.pid, sigContinue)
}

func (tty *terminal) takeBack() {
	if tty.lent {
		tty.lent = false
		unix.IoctlSetPointerInt(tty.fd, unix.TIOCSPGRP, unix.Getpgrp())
		signal.Reset(syscall.SIGTTOU)
	}
}

// suspendOwnGroup stops our own process group, and returns when the shell has continued it.
func suspendOwnGroup() {
	continued := make(chan os.Signal, 1)
	signal.Notify(continued, syscall.SIGCONT)
	defer signal.Stop(continued)
	syscall.Kill(0, syscall.SIGTSTP) // another thread may receive the signal a moment later
	select {
	case <-continued:
	case <-time.After(time.Second): // the system does not stop a process group that no shell controls
	}
}

// interruptOwnGroup sends INT to our own process group. It is for a Ctrl-C that was typed while the command had
// the terminal: the script that runs us must get that signal, too.
func interruptOwnGroup() { syscall.Kill(0, syscall.SIGINT) }
