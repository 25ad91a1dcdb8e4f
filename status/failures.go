package status

import (
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/roster"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// WorkFailed is the kind of an event that says that a member's work keeps failing, or that the member has left
// because its program failed. Its Reason is the text of the error, and its Name is the group, if there is one. A
// term that has failed is a [Leader] event with such a Reason.
const WorkFailed EventKind = "failing"

const (
	// successorTimeout is how long an election may stay vacant after a term before it counts as having no
	// candidate. That is enough for a waiting candidate to take over, and for a service manager to restart one.
	successorTimeout = 5 * time.Second
	// singleFailureTTL is how long one failure of an election that is no service is reported. Its
	// caller has the error, so this is less than the five minutes after which a warning is an alert.
	singleFailureTTL = 3 * time.Minute
	// programFailureTTL is how long a process that has left with a failing program is reported. Kubernetes waits up
	// to five minutes before it restarts such a process.
	programFailureTTL = 10 * time.Minute
)

// A Failure says that the work which a process runs has failed: a leader's function or command, the workers or
// handlers of a group, or the program behind fabric-node pipe.
type Failure struct {
	PID fabric.PID `json:"pid"` // the process that failed last
	// Text is the text of the error, such as "exit code 1". It has no control characters, but do not trust it as markup.
	Text string `json:"text"`
	// Count is the number of failures in a row. It is 0 for a [Member], whose work has failed at least three times.
	Count int    `json:"count,omitempty"`
	Group string `json:"group,omitempty"` // the group to which a member's work belongs
}

// failureOf converts a stored failure of the process pid. f may be nil.
func failureOf(pid string, f *lease.Failure) *Failure {
	if f == nil {
		return nil
	}
	return &Failure{PID: fabric.PID(printable(pid)), Text: printable(f.Text), Count: f.Count, Group: printable(f.Group)}
}

// addTermFailure adds the failure in the claim v to e, and whether e lacks a leader. A new leader
// clears the failure by running for lease.StableAfter.
func (s *snapshot) addTermFailure(e *Election, v electionRecord) {
	if v.foreign || e.Job {
		return
	}
	e.Service = v.claim.Service
	e.vacant = e.PID == "" && e.LeaseEnds.IsZero() && s.now.Sub(e.Ended) >= successorTimeout

	f, age := v.claim.LastFailure(), s.now.Sub(v.entry.Stored)
	crashedEarly := e.Service && e.PID == "" // a stable term would have removed the failure
	if f == nil || v.claim.Held() && age >= lease.StableAfter && !crashedEarly {
		return
	}
	e.Failure = failureOf(f.PID, f)

	expired := !e.Service && f.Count <= 1 && age >= singleFailureTTL
	if e.vacant && !v.claim.Held() && v.claim.Failure != nil && !expired {
		e.Lost = e.Failure.PID
		e.failedLast = true
	}
}

// checkFailedTerms reports leaders that keep failing, whether or not one has just started again. It
// also reports fewer failures if nobody has taken over, which for a service is CodeNoLeader.
func (f *Fabric) checkFailedTerms(e Election) {
	x := e.Failure
	if x == nil || e.Seat {
		return
	}
	p := Problem{Severity: Warning, Election: e.Name, Fix: "read the log of " + string(x.PID) + ", and fix the cause"}
	lostLease := x.Text == lease.LostTermText
	if lostLease {
		p.Fix = "check the host of " + string(x.PID) + " and its connection to NATS, and look for a crash in its log"
	}
	if e.vacant {
		p.Fix += f.retireElectionAdvice(e.Name)
	}

	details := f.command("history %s", e.Name)
	switch {
	case x.Count >= lease.FailureThreshold && lostLease:
		f.addProblem(CodeLeaderFailing, p, details, "%s has lost %d leaders in a row; the last, %s, reported no error: "+
			"its host or process crashed, or it could not reach NATS", e.Name, x.Count, x.PID)
	case x.Count >= lease.FailureThreshold:
		f.addProblem(CodeLeaderFailing, p, details, "the leaders of %s have failed %d times in a row, last %s: %s", e.Name, x.Count, x.PID, errorText(x.Text))
	case e.failedLast && !e.Service:
		f.addProblem(CodeLeaderFailing, p, details, "the last leader of %s, %s, has failed: %s", e.Name, x.PID, errorText(x.Text))
	}
}

// retireElectionAdvice returns the end of a fix for an election without a leader.
func (f *Fabric) retireElectionAdvice(name string) string {
	return "; if the election is retired, delete it with its stored values: " + f.command("election delete %s", name)
}

// checkFailures reports work that keeps failing.
func (f *Fabric) checkFailures() {
	for _, e := range f.Elections {
		f.checkFailedTerms(e)
	}
	for _, m := range f.Members {
		if m.Failure != nil {
			f.addWorkProblem(m.Failure, m.Host)
		}
	}
	for _, d := range f.Gone {
		if d.Failure != nil && d.Failure.Count >= lease.FailureThreshold && f.Time.Sub(d.Time) < programFailureTTL {
			f.addWorkProblem(d.Failure, d.Host)
		}
	}
}

func (f *Fabric) addWorkProblem(x *Failure, host string) {
	p := Problem{Severity: Warning, PID: x.PID, Group: x.Group, Fix: "read the log of " + string(x.PID) + onHost(host) + ", and fix the cause"}
	f.addProblem(CodeWorkFailing, p, f.command("history %s", x.PID), "%s keeps failing: %s", x.subject(), errorText(x.Text))
}

// subject names the work that has failed, for a sentence.
func (f *Failure) subject() string {
	if f.Group == "" {
		return fmt.Sprintf("the program of %s", f.PID)
	}
	return fmt.Sprintf("the work of %s in group %s", f.PID, f.Group)
}

// failedTermEvent returns the event that the term with this number of the election name has failed.
func failedTermEvent(name string, number uint64, at time.Time, f *lease.Failure) Event {
	x := failureOf(f.PID, f)
	return Event{
		Type: Leader, Time: at, Name: name, Term: number, Before: x.PID, Reason: x.Text,
		Text: fmt.Sprintf("%s has no leader: the work of %s failed: %s", name, x.PID, x.Text),
	}
}

// emitMissedFailure emits the failure of the term before r, if the recorder has missed the record that ended that term.
// last is the previous record that it has.
func (b *historyBuilder) emitMissedFailure(name string, last, r lease.ClaimRecord, at time.Time) {
	if r.Failure != nil && last.Term > 0 && (last.Held() || last.Term+1 < r.Term) {
		b.emit(failedTermEvent(name, r.Term-1, at, r.Failure))
	}
}

// emitFailingWork emits an event for each member whose work in a group has begun to fail since the view before.
func (b *historyBuilder) emitFailingWork(before, v *roster.View, at time.Time) {
	for _, m := range v.Members {
		x := failureOf(m.PID, m.Report.Failure)
		if x == nil || x.Group == "" { // emitProgramFailure reports each failure of a program
			continue
		}
		old, _ := before.Find(m.PID)
		if known := old.Report.Failure; known == nil || printable(known.Group) != x.Group {
			b.emit(Event{Type: WorkFailed, Time: at, PID: x.PID, Incarnation: m.Inc, Name: x.Group, Reason: x.Text, Text: x.subject() + " keeps failing: " + x.Text})
		}
	}
}

// emitProgramFailure emits an event if the PID claim r says that its process has left because its program failed.
func (b *historyBuilder) emitProgramFailure(r lease.PIDRecord, p kv.Past) {
	if x := failureOf(r.PID, r.Failure); x != nil && !r.Failure.Inherited {
		b.emit(Event{Type: WorkFailed, Time: p.Stored, PID: x.PID, Incarnation: r.Inc, Reason: x.Text, Text: x.subject() + " failed: " + x.Text})
	}
}
