package process

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
)

// A LossAction is what happens to a command when its leadership or lock is lost or handed over. The zero LossAction
// sends SIGTERM, and SIGKILL when the [Grace] has passed.
type LossAction struct {
	kind string
	sig  syscall.Signal // the signal to send, if kind is signal
}

const (
	LossTerm   = "term"
	LossKill   = "kill"
	LossIgnore = "ignore"
	lossSignal = "signal"
)

// KillOnLoss returns the action that sends SIGKILL at once.
func KillOnLoss() LossAction { return LossAction{kind: LossKill} }

// SignalNamed returns the signal with a name such as HUP or SIGHUP, if a command can get it on this system.
func SignalNamed(name string) (syscall.Signal, bool) {
	sig, ok := signalNames[strings.TrimPrefix(strings.ToUpper(name), "SIG")]
	return sig, ok
}

// Set reads "term", "kill", "ignore" or "signal:NAME".
func (l *LossAction) Set(text string) error {
	kind, name, named := strings.Cut(text, ":")
	switch {
	case named && kind == lossSignal:
		sig, ok := SignalNamed(name)
		if !ok || sig == sigTerminate { // plain term also waits until the command is gone
			return fmt.Errorf("signal %q is not one of those that can be sent", name)
		}
		*l = LossAction{kind, sig}
		return nil
	case !named && (kind == LossTerm || kind == LossKill || kind == LossIgnore):
		*l = LossAction{kind: kind}
		return nil
	}
	return errors.New("it is not term, kill, signal:NAME or ignore")
}

func (l *LossAction) String() string {
	switch l.kind {
	case "":
		return LossTerm
	case lossSignal:
		for name, sig := range signalNames {
			if sig == l.sig {
				return lossSignal + ":" + name
			}
		}
	}
	return l.kind
}

// Type is needed by pflag.
func (l *LossAction) Type() string { return "string" }

// Stops reports whether the command is stopped when the leadership ends.
func (l *LossAction) Stops() bool { return l.kind != LossIgnore && l.kind != lossSignal }
