package process

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
)

// A stopSignalFlag is the value of --stop-signal. It is zero if the flag is not given.
type stopSignalFlag struct {
	name   string
	signal syscall.Signal
}

// SignalNames returns the names of the signals that a command can get on this system.
func SignalNames() []string { return slices.Sorted(maps.Keys(signalNames)) }

// Set reads a name such as TERM or SIGTERM.
func (f *stopSignalFlag) Set(name string) error {
	if len(signalNames) == 0 {
		return errors.New("this system cannot send a signal to a command: leave the flag out")
	}
	sig, known := SignalNamed(name)
	if !known {
		return fmt.Errorf("choose one of %s", strings.Join(SignalNames(), ", "))
	}
	*f = stopSignalFlag{name: name, signal: sig}
	return nil
}

func (f *stopSignalFlag) String() string { return f.name }

// Type is needed by pflag.
func (f *stopSignalFlag) Type() string { return "string" }
