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
	// Before is an earlier command of the caller: the one that did the job at Changed, or else the last one.
	Before  string    `json:"before,omitempty"`
	Changed time.Time `json:"changed,omitzero"`
	// Back is when the caller last went back to an earlier command.
	Back time.Time `json:"back,omitzero"`
}

// A visit is one call, as the diary judges it.
type visit struct {
	name, command string
	came          time.Time // on the server's clock
	follows       bool      // the process follows a schedule, since came
}

// visit returns this process's call c. The server's clock shows now.
func (e *Election) visit(c call, now time.Time) visit {
	return visit{e.callerName(), e.cfg.Command, now.Add(-time.Since(c.came)), c.follows}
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

// regular returns the last run that no person has asked for, or the zero Run.
func (d *diary) regular() Run {
	for _, r := range slices.Backward(d.Runs) {
		if !r.Manual {
			return r
		}
	}
	return Run{}
}

// meet notes that the caller comes with its command.
func (d *diary) meet(v visit, now time.Time) {
	if !d.unknown(v) {
		return
	}
	d.changed = true
	c := d.caller(v.name)
	if c == nil {
		d.Callers = append(d.Callers[max(0, len(d.Callers)+1-keepCallers):], caller{Name: v.name, Command: v.command})
		return
	}
	if c.Before == v.command {
		c.Back = now
	}
	if c.Before == "" || c.Before == v.command || c.Before != d.regular().Command {
		c.Before = c.Command
	}
	c.Command, c.Changed = v.command, now
}

// rival reports whether the last run was probably another job with the same name. Its command was another one, and no
// update explains that: an update changes the command of a job on one host after the other.
func (d *diary) rival(v visit, now time.Time) bool {
	last := d.regular()
	me, doer, mine := d.caller(v.name), d.caller(last.By), program(v.command)
	changes := me != nil && me.Command != v.command
	lately := func(c *caller) bool { return c != nil && now.Sub(c.Changed) < updateWithin }
	switch {
	case v.command == "" || last.Command == "" || v.command == last.Command:
		return false
	case v.follows && last.Began.Before(v.came): // an update may have started the process, so it judges only later runs
		return false
	case slices.Contains(d.Rivals, v.command):
		return true
	case v.name == last.By && v.came.Before(last.Began.Add(jitter(d.Period))): // one host has both at one time
		return true
	case changes && !me.Back.Before(last.dueAt()): // one host changes to and fro within a period
		return true
	case v.name == last.By: // this is an update, unless the arguments of the last run had just changed, as with a date
		dated := changes && me.Command == last.Command && !me.Changed.Before(last.Began) && program(me.Before) == program(last.Command)
		return dated && mine != program(last.Command)
	case mine != program(last.Command) && me.always(mine) && !doer.ran(mine): // only the arguments change, as with a date
		return true
	case changes && doer != nil && !doer.Changed.Before(last.Began): // both change in this period, as with the time of day
		return false
	}
	common := doer.had(v.command) || me.had(last.Command) || me != nil && (doer.had(me.Command) || doer.had(me.Before))
	return !common || !changes && !lately(me) && !lately(doer)
}

// had reports whether c, which may be nil, is known with command.
func (c *caller) had(command string) bool {
	return c != nil && command != "" && (c.Command == command || c.Before == command)
}

// doubtful reports whether the host of the last run comes with another command for the first time. Only the next period
// tells an update from a second line in its crontab.
func (d *diary) doubtful(v visit) bool {
	last, me := d.regular(), d.caller(v.name)
	return !v.follows && v.name == last.By && me != nil && d.unknown(v) && me.Command == last.Command && me.Changed.Before(last.Began)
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

// unknown reports whether a leader has to write down that the caller comes with its command.
func (d *diary) unknown(v visit) bool {
	c := d.caller(v.name)
	return v.command != "" && (c == nil || c.Command != v.command)
}

// callerName returns the name under which this process comes again: its PID if somebody chose that, or else its host.
func (e *Election) callerName() string {
	if host, err := os.Hostname(); err == nil && !e.host.Named {
		return strings.ToValidUTF8(host, "?") // the name must be the same after it was stored as JSON
	}
	return string(e.node.PID())
}

func (r Run) taken() error {
	return fmt.Errorf("%w: %s did it at %s with another command, %s", ErrNameTaken, r.By, r.Began.Format(time.RFC3339), r.Command)
}
