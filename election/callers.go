package election

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

// A caller is a host, or a process with a name of its own, that wants a job to be done. It is stored when it comes for
// the first time, and when it has changed its command.
type caller struct {
	Name    string `json:"name"`
	Command string `json:"command"`
	// Before is the command that the caller had until Changed.
	Before  string    `json:"before,omitempty"`
	Changed time.Time `json:"changed,omitzero"`
}

const (
	// keepCallers and keepRivals are how many are kept.
	keepCallers = 32
	keepRivals  = 8
	// updateWithin is how long an update of all hosts may take.
	updateWithin = 7 * 24 * time.Hour
)

// caller returns what is known of the caller with this name, or nil.
func (d *diary) caller(name string) *caller {
	for i := range d.Callers {
		if d.Callers[i].Name == name {
			return &d.Callers[i]
		}
	}
	return nil
}

// meet notes that the caller comes with command.
func (d *diary) meet(name, command string, now time.Time) {
	switch c := d.caller(name); {
	case command == "":
	case c == nil:
		d.Callers = append(d.Callers, caller{Name: name, Command: command})
		d.Callers = d.Callers[max(0, len(d.Callers)-keepCallers):]
		d.changed = true
	case c.Command != command:
		c.Before, c.Command, c.Changed = c.Command, command, now
		d.changed = true
	}
}

// rival reports whether the last run was probably another job with the same name. Its command was another one, and no
// update explains that: an update changes the command of a job on one host after the other. A process that follows a
// schedule was started at since, perhaps by an update. So it judges only later runs.
func (d *diary) rival(name, command string, now, since time.Time) bool {
	last, me := d.last(), d.caller(name)
	if last == nil || last.Manual || last.Began.Before(since) || command == "" || last.Command == "" || command == last.Command {
		return false
	}
	if mine := program(command); mine != program(last.Command) && me.always(mine) && !d.caller(last.By).ran(mine) {
		return true // only the arguments change, as with a date
	}
	changes := me != nil && me.Command != command
	if changes && me.Before != "" && me.Before != command {
		return false // the command has a date in it, and is another one each time
	}
	if name == last.By {
		return true // one host has both
	}
	lately := func(c *caller) bool { return now.Sub(c.Changed) < updateWithin }
	if changes || me != nil && lately(me) {
		return false
	}
	doer := d.caller(last.By)
	return doer == nil || doer.Before != command || !lately(doer)
}

// program returns a command without the checksum of its arguments, which fabric-node adds.
func program(command string) string {
	name, _, _ := strings.Cut(command, " ... (")
	return name
}

// always reports whether c, which may be nil, is known with this program only.
func (c *caller) always(name string) bool {
	return c != nil && program(c.Command) == name && (c.Before == "" || program(c.Before) == name)
}

// ran reports whether c, which may be nil, had this program before its last change.
func (c *caller) ran(name string) bool { return c != nil && program(c.Before) == name }

// newRival reports whether a leader has to write down that command is a rival.
func (d *diary) newRival(command string) bool {
	return len(d.Rivals) < keepRivals && !slices.Contains(d.Rivals, command)
}

// unknown reports whether a leader has to write down that the caller comes with command.
func (d *diary) unknown(name, command string) bool {
	c := d.caller(name)
	return command != "" && (c == nil || c.Command != command)
}

// callerName returns the name under which this process comes again: its PID if somebody chose that, or else its host.
func (e *Election) callerName() string {
	if host, err := os.Hostname(); err == nil && !e.host.Named {
		return host
	}
	return string(e.node.PID())
}

func (r Run) taken() error {
	return fmt.Errorf("%w: %s on %s did it at %s with another command, %s", ErrNameTaken, r.PID, r.Host, r.Began.Format(time.RFC3339), r.Command)
}
