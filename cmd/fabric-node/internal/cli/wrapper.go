package cli

import (
	"errors"
	"os/signal"
	"syscall"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/exit"
)

// errOutputClosed is the cause of the shutdown that ShutDownIfOutputClosed starts.
var errOutputClosed = &exit.Error{
	Code: exit.Signal + int(syscall.SIGPIPE),
	Err:  errors.New("the command has failed, and its output is closed, so this process leaves the work to others"),
	Hint: "restart fabric-node with a reader that keeps running, or redirect its output to a file",
}

// ShutDownIfOutputClosed reports whether the reader of stdout or stderr has exited. If so, it starts
// the same shutdown as a first signal does, so that running work counts as interrupted.
func (a *App) ShutDownIfOutputClosed() bool {
	if !readerGone(a.RawOut) && !readerGone(a.RawErr) {
		return false
	}
	if a.shutDown != nil {
		a.shutDown(errOutputClosed)
	}
	return true
}

// OnSuspend makes Ctrl-Z call f instead of suspending this process. It cannot be undone, because Go
// does not restore the default action of that signal.
func (a *App) OnSuspend(f func()) {
	a.onSuspend.Store(&f)
	if a.signals != nil && sigSuspend != nil {
		signal.Notify(a.signals, sigSuspend)
	}
}
