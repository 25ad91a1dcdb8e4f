package election

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

// A callerRecord is a host, or a process with a name of its own, that wants a job to be done. It is stored when it comes for
// the first time, and when it has changed its command.
type callerRecord struct {
	Name    string `json:"name"`
	Command string `json:"command"`
	// PreviousCommand is an earlier command of the caller: the one that did the job at Changed, or else the last one.
	PreviousCommand string    `json:"before,omitempty"`
	ChangedAt       time.Time `json:"changed,omitzero"`
	// RevertedAt is when the caller last went back to an earlier command.
	RevertedAt time.Time `json:"back,omitzero"`
}

// A callerInfo is one call, as the diary judges it.
type callerInfo struct {
	name, command   string
	calledAt        time.Time // on the server's clock
	followsSchedule bool      // the process follows a schedule, since came
}

// describeCaller returns this process's call c. The server's clock shows now.
func (e *Election) describeCaller(req runRequest, now time.Time) callerInfo {
	return callerInfo{e.callerName(), e.cfg.Command, now.Add(-time.Since(req.calledAt)), req.followsSchedule}
}

const (
	// maxStoredCallers and keepRivals are how many are kept.
	maxStoredCallers = 32
	maxStoredRivals  = 8
	// maxRolloutTime is how long an update of all hosts may take.
	maxRolloutTime = 7 * 24 * time.Hour
)

// findCaller returns what is known of the caller with this name, or nil.
func (rec *jobRecord) findCaller(name string) *callerRecord {
	for i := range rec.Callers {
		if rec.Callers[i].Name == name {
			return &rec.Callers[i]
		}
	}
	return nil
}

// lastRegularRun returns the last run that no person has asked for, or the zero Run.
func (rec *jobRecord) lastRegularRun() Run {
	for _, r := range slices.Backward(rec.Runs) {
		if !r.Manual {
			return r
		}
	}
	return Run{}
}

// recordCaller notes that the caller comes with its command.
func (rec *jobRecord) recordCaller(info callerInfo, now time.Time) {
	if !rec.isNewCaller(info) {
		return
	}
	rec.changed = true
	c := rec.findCaller(info.name)
	if c == nil {
		rec.Callers = append(rec.Callers[max(0, len(rec.Callers)+1-maxStoredCallers):], callerRecord{Name: info.name, Command: info.command})
		return
	}
	if c.PreviousCommand == info.command {
		c.RevertedAt = now
	}
	if c.PreviousCommand == "" || c.PreviousCommand == info.command || c.PreviousCommand != rec.lastRegularRun().Command {
		c.PreviousCommand = c.Command
	}
	c.Command, c.ChangedAt = info.command, now
}

// isNameClash reports whether the last run was probably another job with the same name. Its command was another one, and no
// update explains that: an update changes the command of a job on one host after the other.
func (rec *jobRecord) isNameClash(info callerInfo, now time.Time) bool {
	last := rec.lastRegularRun()
	self, runner, ownProgram := rec.findCaller(info.name), rec.findCaller(last.By), programOf(info.command)
	changes := self != nil && self.Command != info.command
	changedRecently := func(c *callerRecord) bool { return c != nil && now.Sub(c.ChangedAt) < maxRolloutTime }
	switch {
	case info.command == "" || last.Command == "" || info.command == last.Command:
		return false
	case info.followsSchedule && last.Began.Before(info.calledAt): // an update may have started the process, so it judges only later runs
		return false
	case slices.Contains(rec.Rivals, info.command):
		return true
	case info.name == last.By && info.calledAt.Before(last.Began.Add(crontabJitter(rec.Period))): // one host has both at one time
		return true
	case changes && !self.RevertedAt.Before(last.dueAt()): // one host changes to and fro within a period
		return true
	case info.name == last.By: // this is an update, unless the arguments of the last run had just changed, as with a date
		dated := changes && self.Command == last.Command && !self.ChangedAt.Before(last.Began) && programOf(self.PreviousCommand) == programOf(last.Command)
		return dated && ownProgram != programOf(last.Command)
	case ownProgram != programOf(last.Command) && self.onlyRanProgram(ownProgram) && !runner.previouslyRanProgram(ownProgram): // only the arguments change, as with a date
		return true
	case changes && runner != nil && !runner.ChangedAt.Before(last.Began): // both change in this period, as with the time of day
		return false
	}
	common := runner.hadCommand(info.command) || self.hadCommand(last.Command) || self != nil && (runner.hadCommand(self.Command) || runner.hadCommand(self.PreviousCommand))
	return !common || !changes && !changedRecently(self) && !changedRecently(runner)
}

// hadCommand reports whether c, which may be nil, is known with command.
func (c *callerRecord) hadCommand(command string) bool {
	return c != nil && command != "" && (c.Command == command || c.PreviousCommand == command)
}

// isUnexplainedChange reports whether the host of the last run comes with another command for the first time. Only the next period
// tells an update from a second line in its crontab.
func (rec *jobRecord) isUnexplainedChange(info callerInfo) bool {
	last, me := rec.lastRegularRun(), rec.findCaller(info.name)
	return !info.followsSchedule && info.name == last.By && me != nil && rec.isNewCaller(info) && me.Command == last.Command && me.ChangedAt.Before(last.Began)
}

// programOf returns a command without the checksum of its arguments, which fabric-node adds.
func programOf(command string) string {
	name, _, _ := strings.Cut(command, " ... (")
	return name
}

// onlyRanProgram reports whether c, which may be nil, is known with this program only.
func (c *callerRecord) onlyRanProgram(name string) bool {
	return c != nil && programOf(c.Command) == name && (c.PreviousCommand == "" || programOf(c.PreviousCommand) == name)
}

// previouslyRanProgram reports whether c, which may be nil, had this program before its last change.
func (c *callerRecord) previouslyRanProgram(name string) bool {
	return c != nil && programOf(c.PreviousCommand) == name
}

// isNewRival reports whether a leader has to write down that command is a rival.
func (rec *jobRecord) isNewRival(command string) bool {
	return len(rec.Rivals) < maxStoredRivals && !slices.Contains(rec.Rivals, command)
}

// isNewCaller reports whether a leader has to write down that the caller comes with its command.
func (rec *jobRecord) isNewCaller(info callerInfo) bool {
	c := rec.findCaller(info.name)
	return info.command != "" && (c == nil || c.Command != info.command)
}

// callerName returns the name under which this process comes again: its PID if somebody chose that, or else its host.
func (e *Election) callerName() string {
	if host, err := os.Hostname(); err == nil && !e.host.Named {
		return strings.ToValidUTF8(host, "?") // the name must be the same after it was stored as JSON
	}
	return string(e.node.PID())
}

func (r Run) nameTakenError() error {
	return fmt.Errorf("%w: %s did it at %s with another command, %s", ErrNameTaken, r.By, r.Began.Format(time.RFC3339), r.Command)
}
