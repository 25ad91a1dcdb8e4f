package status

import (
	"fmt"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/actionrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// actionEvents returns the event for the record of an operator's action, or none if the action is unknown.
func actionEvents(p kv.Past) []Event {
	r, err := actionrecord.Parse(p.Entry)
	if err != nil {
		return nil
	}
	e := Event{Name: r.Name, PID: fabric.PID(r.PID)}
	switch r.Action {
	case actionrecord.RevokeLock:
		e.Type, e.Text = Revoked, fmt.Sprintf("%s asked %s to release lock %q", r.PID, r.Detail, r.Name)
	case actionrecord.PauseJob:
		e.Type, e.Text = JobPaused, fmt.Sprintf("%s paused %s %s", r.PID, r.Name, r.Detail)
	case actionrecord.ResumeJob:
		e.Type, e.Text = JobResumed, fmt.Sprintf("%s resumed %s", r.PID, r.Name)
	case actionrecord.CancelJob:
		e.Type, e.Text = JobRan, fmt.Sprintf("%s canceled %s between two attempts%s", r.PID, r.Name, leftOutText(r.Detail))
		e.Reason = string(Canceled)
	case actionrecord.ResetJob:
		e.Type, e.Text = Reset, fmt.Sprintf("%s reset job %s to %s", r.PID, r.Name, r.Detail)
	case actionrecord.ResetConsumer:
		e.Type, e.Text = Reset, fmt.Sprintf("%s reset consumer group %s to %s", r.PID, r.Name, r.Detail)
	default:
		return nil
	}
	return []Event{e}
}
