package lease

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

// A FailureTracker counts how often in a row one piece of work has failed, such as one worker of a balance group.
// From FailureThreshold on, the session's record says so. The coordinator copies that into the view, where package
// status and the history find it. If the work belongs to a group, the process is not ready either.
//
// A FailureTracker is safe for concurrent use, and a nil one does nothing. Call Reset when the work
// has ended.
type FailureTracker struct {
	s      *Session
	group  string
	isTask bool // see Session.TrackTaskFailures

	// s.failures.mu guards the fields below.
	count  int
	text   string      // of the failure that reached the threshold; see taskTextInterval
	textAt time.Time   // when text was set
	stable *time.Timer // runs from Started until the next failure or reset
}

// A failureList has the trackers of a session that have reached the threshold.
type failureList struct {
	mu                sync.Mutex        // guards the fields below; no other lock is taken while it is held
	failing           []*FailureTracker // oldest first
	onLeave           *Failure          // see Session.ProgramFailed
	programFailures   int               // counts the calls of Session.ProgramFailed
	predecessorFailed bool              // see Session.PredecessorFailed
	inherited         Failure           // with which the previous process with this PID has left
}

// TrackFailures returns a tracker for a piece of work in a group.
func (s *Session) TrackFailures(group string) *FailureTracker {
	return &FailureTracker{s: s, group: group}
}

// taskTextInterval is how often the reported text of a failing task is replaced by its last error.
// Each change costs a new view, so the text of other work never changes.
const taskTextInterval = 15 * time.Second

// TrackTaskFailures is TrackFailures for one of many tasks that are retried independently. The
// process stays ready, because a deploy that fixes the task must be able to proceed. Changes wait
// for the next renewal, so that a thousand failing tasks cause no extra writes.
func (s *Session) TrackTaskFailures(group string) *FailureTracker {
	return &FailureTracker{s: s, group: group, isTask: true}
}

// Started resets the tracker after StableAfter, unless the work fails before.
func (t *FailureTracker) Started() {
	if t == nil {
		return
	}
	t.s.failures.mu.Lock()
	defer t.s.failures.mu.Unlock()
	if t.count == 0 || t.stable != nil {
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(StableAfter, func() {
		t.s.failures.mu.Lock()
		defer t.s.failures.mu.Unlock()
		if t.stable == timer {
			t.setCount(0, "")
		}
	})
	t.stable = timer
}

// Failed counts a failure.
func (t *FailureTracker) Failed(err error) {
	if t == nil {
		return
	}
	text := failureText(err)
	t.s.failures.mu.Lock()
	defer t.s.failures.mu.Unlock()
	t.setCount(t.count+1, text)
}

// Reset forgets the failures, because the work has succeeded or was stopped.
func (t *FailureTracker) Reset() {
	if t == nil {
		return
	}
	t.s.failures.mu.Lock()
	defer t.s.failures.mu.Unlock()
	t.setCount(0, "")
}

// setCount sets the count, and renews the session if its record has to change. The caller holds s.failures.mu.
func (t *FailureTracker) setCount(count int, text string) {
	if t.stable != nil {
		t.stable.Stop()
		t.stable = nil
	}
	was, is := t.count >= FailureThreshold, count >= FailureThreshold
	t.count = count
	if was != is || t.isTask && time.Since(t.textAt) >= taskTextInterval {
		t.text = text
		t.textAt = time.Now()
	}
	if was == is {
		return
	}

	list := &t.s.failures
	list.failing = slices.DeleteFunc(list.failing, func(o *FailureTracker) bool { return o == t })
	if is {
		list.failing = append(list.failing, t)
	}
	if !t.isTask {
		t.s.RenewNow()
	}
}

// ProgramFailed records that the process is about to leave because the program that it runs has failed. Leave then
// stores err in the claim of the PID, so that the next process with this PID continues the count.
func (s *Session) ProgramFailed(err error) {
	text := failureText(err)
	s.failures.mu.Lock()
	defer s.failures.mu.Unlock()
	s.failures.onLeave = &Failure{Text: text, Count: s.program.count + 1}
	s.failures.programFailures++
}

// ProgramFailures returns how often ProgramFailed has been called.
func (s *Session) ProgramFailures() int {
	s.failures.mu.Lock()
	defer s.failures.mu.Unlock()
	return s.failures.programFailures
}

// PredecessorFailed reports whether the previous process with this PID has left because its own
// program had failed.
func (s *Session) PredecessorFailed() bool {
	s.failures.mu.Lock()
	defer s.failures.mu.Unlock()
	return s.failures.predecessorFailed
}

// ProgramInterrupted records that the process is about to leave because it was asked to. That is no
// success, so Leave passes on an inherited failure, unless the program has run for StableAfter, or
// has a failure of its own.
func (s *Session) ProgramInterrupted() {
	s.failures.mu.Lock()
	defer s.failures.mu.Unlock()
	if s.program.count > 0 && s.failures.onLeave == nil {
		s.failures.onLeave = new(s.failures.inherited)
	}
}

// ProgramResumed undoes ProgramFailed and ProgramInterrupted, because the process has started its
// work again instead of leaving.
func (s *Session) ProgramResumed() {
	s.failures.mu.Lock()
	defer s.failures.mu.Unlock()
	s.failures.onLeave = nil
}

// inheritFailure continues the count of f, with which the previous process with this PID has left. So the problem
// stays visible between two crashes of the program.
func (s *Session) inheritFailure(f Failure) {
	text := truncateText(f.Text, maxFailureText)
	s.failures.mu.Lock()
	s.failures.inherited = Failure{Text: text, Count: f.Count, Inherited: true}
	s.failures.predecessorFailed = !f.Inherited
	s.program.setCount(f.Count, text)
	s.failures.mu.Unlock()
	s.program.Started()
}

// leaveFailure returns the failure with which the process leaves, or nil.
func (l *failureList) leaveFailure() *Failure {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.onLeave
}

// oldest returns the failure for SessionRecord.More, which has room for one, or nil.
func (l *failureList) oldest() *Failure {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.failing) == 0 {
		return nil
	}
	return &Failure{Text: l.failing[0].text, Group: l.failing[0].group}
}

// notReadyReason is the session's readiness check. Failures of earlier processes do not count, because this one may
// have the fix.
func (l *failureList) notReadyReason() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, t := range l.failing {
		if t.group != "" && !t.isTask {
			return fmt.Sprintf("group %s: its work has failed %d times in a row: %q", t.group, t.count, t.text)
		}
	}
	return ""
}
