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

// foregroundPoll is how often fabric-node checks whether the command waits for the terminal.
const foregroundPoll = time.Second

// A desk is the terminal of this process. It records whether the command has the terminal now.
type desk struct {
	fd     int
	lent   bool
	told   bool        // a warning has said that the command waits for the terminal
	before *term.State // the terminal's settings before it was lent for the first time
}

// lendTerminal lends the command the terminal whenever the command needs it, until stop is closed. It then
// takes the terminal back, and reports whether the command had it. Without a terminal it returns at once.
func (c *Child) lendTerminal(stop <-chan struct{}) (had bool) {
	fd, err := unix.Open("/dev/tty", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false // there is no terminal
	}
	defer unix.Close(fd)
	d := &desk{fd: fd}
	changed := make(chan os.Signal, 1) // capacity 1: one look finds the current state, however many signals came
	signal.Notify(changed, syscall.SIGCHLD)
	defer signal.Stop(changed)
	tick := time.NewTicker(foregroundPoll)
	defer tick.Stop()
	for {
		d.serve(c)
		select {
		case <-changed:
		case <-tick.C:
		case <-stop:
			had = d.lent
			if had && c.signal != 0 && d.before != nil { // the command may have turned echo off to read a password
				_ = term.Restore(d.fd, d.before)
			}
			d.takeBack()
			return had
		}
	}
}

// serve lends the terminal to a command that is stopped because it needs the terminal. If the command was
// suspended while it had the terminal, serve suspends this process as well.
func (d *desk) serve(c *Child) {
	switch sig := stopSignal(c.pid); {
	case sig == syscall.SIGTTIN, sig == syscall.SIGTTOU:
		owner, err := unix.IoctlGetInt(d.fd, unix.TIOCGPGRP)
		switch {
		case err != nil:
		case owner == unix.Getpgrp() || owner == c.pid:
			d.lend(c)
		case !d.told:
			d.told = true
			c.log.Warn("the command is stopped: it asks at the terminal, which others have now; bring fabric-node to the foreground (fg)", "group", c.pid)
		}
	case sig == syscall.SIGTSTP && d.lent: // Ctrl-Z is meant for this process as well
		d.takeBack()
		suspendOwn()
		if owner, err := unix.IoctlGetInt(d.fd, unix.TIOCGPGRP); err == nil && owner == unix.Getpgrp() {
			d.lend(c)
		} else {
			signalGroup(c.pid, sigContinue)
		}
	}
}

func (d *desk) lend(c *Child) {
	if d.before == nil {
		d.before, _ = term.GetState(d.fd)
	}
	signal.Ignore(syscall.SIGTTOU) // else the system stops us when we log or take the terminal back
	if err := unix.IoctlSetPointerInt(d.fd, unix.TIOCSPGRP, c.pid); err != nil {
		c.log.Warn("the command is stopped: it cannot have the terminal", "group", c.pid, "err", err)
		return
	}
	d.lent = true
	signalGroup(c.pid, sigContinue)
}

func (d *desk) takeBack() {
	if d.lent {
		d.lent = false
		unix.IoctlSetPointerInt(d.fd, unix.TIOCSPGRP, unix.Getpgrp())
		signal.Reset(syscall.SIGTTOU)
	}
}

// suspendOwn stops our own process group, and returns when the shell has continued it.
func suspendOwn() {
	continued := make(chan os.Signal, 1)
	signal.Notify(continued, syscall.SIGCONT)
	defer signal.Stop(continued)
	syscall.Kill(0, syscall.SIGTSTP) // another thread may receive the signal a moment later
	select {
	case <-continued:
	case <-time.After(time.Second): // the system does not stop a process group that no shell controls
	}
}

// interruptOwn sends INT to our own process group. It is for a Ctrl-C that was typed while the command had
// the terminal: the script that runs us must get that signal, too.
func interruptOwn() { syscall.Kill(0, syscall.SIGINT) }
