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

// RefuseSuspension makes this process answer Ctrl-Z with a note from now on. A suspended wrapper
// could not renew its lease, so another host would start while the command still runs.
func (a *App) RefuseSuspension() {
	if a.signals != nil && sigSuspend != nil {
		signal.Notify(a.signals, sigSuspend)
	}
}
