package status

import (
	"fmt"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/advice"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/seat"
	"github.com/natsfabric/natsfabric/internal/token"
)

const (
	// failureWarningTTL is how long a failed member is reported. After that it is probably gone
	// permanently.
	failureWarningTTL = time.Hour
	// discardWarningTTL is how long a dead letter or a skipped message is reported.
	discardWarningTTL = 24 * time.Hour
	// minLeaseLeft is the fraction of its lease that a member must have left. A member that renews on time
	// always has more.
	minLeaseLeft = 0.4
	// inboxWarningFill is the fraction of an inbox above which it is reported, because it will soon reject
	// messages.
	inboxWarningFill = 0.9
	// deadLetterWarningFill is the same for the storage of dead letters.
	deadLetterWarningFill = 0.9
)

// command returns a command to advise that acts on this fabric. See [advice.Target.Command].
func (f *Fabric) command(template string, args ...any) string {
	return advice.For(f.Cluster, f.Env).Command(template, args...)
}

// findProblems fills in f.Problems from the other fields.
func (f *Fabric) findProblems() {
	stalled := f.checkStall()
	f.checkDepartures(stalled)
	f.checkAssignments(stalled)
	for i := range f.Members {
		f.checkMember(&f.Members[i])
	}
	f.judgeJobs()
	f.judgePreemptionLoops()
	f.checkStreams(f.Streams)
	for _, m := range f.Mail {
		f.checkMailbox(m)
	}
	if since := f.Time.Sub(f.lastDeadLetter); f.DeadLetters > 0 && since < discardWarningTTL {
		f.addProblem(CodeDeadLetters, Problem{Severity: Warning}, f.command("mail"), "dead letters, because no receiver could handle these messages: %d, the last %s ago", f.DeadLetters, ago(since))
	}
	if f.deadLetterFill > deadLetterWarningFill {
		f.addProblem(CodeDeadLettersFull, Problem{Severity: Warning}, f.command("mail"), "dead letters take %.0f %% of their room: when it is full, messages that fail stay in their mailboxes, and may stop them", 100*f.deadLetterFill)
	}
	f.orderProblems()
}

// checkMailbox reports durable messages that no process fetches.
func (f *Fabric) checkMailbox(m Mail) {
	here := f.Member(m.PID) != nil
	if m.Waiting == 0 || here && m.Mailbox {
		return
	}
	p := Problem{Severity: Warning, PID: m.PID, Fix: "start " + string(m.PID) + " with its mailbox", causedBy: m.PID}
	if !m.Mailbox || !here { // the sender may have mistyped the name, or the receiver may be gone for good
		p.Fix += ", or delete the messages: " + f.command("repair --remove-mailbox %s", m.PID)
	}
	why := "is not here"
	if here {
		why = "has no mailbox"
	}
	f.addProblem(CodeMailUndelivered, p, f.command("mail"), "durable messages wait for %s, which %s: %d", m.PID, why, m.Waiting)
}

// findPastProblems is findProblems for a past snapshot. It omits the advice, which no longer applies.
func (f *Fabric) findPastProblems() {
	stalled := f.checkStall()
	f.checkDepartures(stalled)
	f.checkAssignments(true)
	f.orderProblems()
	for i := range f.Problems {
		f.Problems[i].Fix, f.Problems[i].Next = "", ""
	}
}

// checkDepartures reports recently failed members. If the fabric is stalled, it omits those that are only
// waiting for the server.
func (f *Fabric) checkDepartures(stalled bool) {
	lost, connected, last := 0, 0, fabric.PID("")
	for _, d := range f.Gone {
		since := f.Time.Sub(d.Time)
		if !d.Failed || since >= failureWarningTTL || stalled && d.trouble != kv.NoTrouble {
			continue
		}
		p, look := Problem{Severity: Warning, PID: d.PID, isDeparture: true, causedBy: d.PID}, f.command("history %s", d.PID)
		limit, call := seat.CallOf(string(d.PID))
		switch {
		case call && !d.Connected: // the process was temporary, so it is not expected to rejoin
			p.Fix = "run its command again" + onHost(d.Host)
			f.addProblem(CodeSlotHolderFailed, p, f.command("history %s", limit), "a call of %s was broken off%s %s ago", limit, onHost(d.Host), ago(since))
			continue
		case d.trouble == kv.Denied:
			p.Fix = "give it its permissions again: " + f.command("permissions -i %s", d.PID)
			f.addProblem(CodeMemberDenied, p, look, "%s%s has had no lease for %s: the server does not permit its writes", d.PID, onHost(d.Host), ago(since))
		case d.Connected:
			p.Fix = "if " + string(d.PID) + " is stopped or cut off, let it go on: it rejoins by itself; if it hangs, start it again"
			f.addProblem(CodeMemberHung, p, look, "%s failed%s %s ago: it is still connected, but does not renew its lease", d.PID, onHost(d.Host), ago(since))
			connected++
		default:
			p.Fix = fmt.Sprintf("start it again%s; if it is gone for good: %s", onHost(d.Host), f.command("repair --retire %s", d.PID))
			f.addProblem(CodeMemberFailed, p, look, "%s failed%s %s ago and has not come back", d.PID, onHost(d.Host), ago(since))
		}
		lost, last = lost+1, d.PID
	}
	switch {
	case stalled || lost == 0 || len(f.Members) > 0:
	case !f.Gone[0].Failed: // the last member went in good order, so the failures have not emptied the fabric
	case lost == 1:
		f.addProblem(CodeNoMembers, Problem{Severity: Critical, causedBy: last}, f.command("history"), "no member is left")
	case connected == lost:
		f.addProblem(CodeLeasesExpired, Problem{Severity: Critical, PID: allMembers, Fix: "see whether the server's disk is full; if it is not, see whether the members hang"},
			f.command("doctor"), "no member renews its lease, though they are connected: the server may take no writes")
	default:
		f.addProblem(CodeNoMembers, Problem{Severity: Critical, PID: allMembers, Fix: "start the members again"}, f.command("history"), "no member is left")
	}
}

// onHost returns " on HOST" for use in a sentence. It omits a host name that is not a valid PID, because a
// problem must be safe to print.
func onHost(host string) string {
	if token.CheckPID(host) != nil {
		return ""
	}
	return " on " + host
}

// addProblem adds p with a code and a formatted text. next is the command that shows details.
func (f *Fabric) addProblem(code Code, p Problem, next, format string, args ...any) {
	p.Code, p.Text, p.Next, p.template = code, fmt.Sprintf(format, args...), next, format
	f.Problems = append(f.Problems, p)
}

// checkAssignments reports a missing coordinator, elections without a leader, and unassigned indices.
func (f *Fabric) checkAssignments(stalled bool) {
	if len(f.Members) > 0 && !f.Coordinator.Current && !stalled {
		f.addProblem(CodeNoCoordinator, Problem{Severity: Critical, Fix: "start a member of the role candidate or admin", causedBy: f.Coordinator.PID},
			f.command("doctor"), "members may come and go unnoticed: no process that may write the list of members is heard")
	}
	for _, e := range f.Elections {
		p, look := Problem{Severity: Critical, Election: e.Name, causedBy: e.Lost}, f.command("history %s", e.Name)
		switch {
		case e.Foreign:
			f.addProblem(CodeForeignRecord, p, f.command("doctor"), "the record of election %s is not the fabric's", e.Name)
		case e.Lost == "" || e.Job || e.Seat: // an interrupted job has its own problem, and a free slot is normal
		case stalled:
			f.addProblem(CodeNoLeader, p, look, "nobody leads %s", e.Name)
		default:
			p.Fix = "start a candidate, as: " + f.command("lead %s -- COMMAND", e.Name)
			f.addProblem(CodeNoLeader, p, look, "nobody leads %s since %s has gone", e.Name, e.Lost)
		}
	}
	for _, g := range f.Groups {
		if g.Held < g.Total {
			p := Problem{Severity: Critical, Group: g.Name, causedBy: g.lost}
			if len(g.Members) == 0 {
				p.Fix = "start a member of the group " + g.Name
			}
			f.addProblem(CodeGroupUnassigned, p, f.command("balance --watch -p %s", g.Name), "%d of the %d %s of %s are held by nobody", g.Total-g.Held, g.Total, g.unit(), g.Name)
		}
	}
}

// checkMember reports the problems that a member's Meta and vitals show.
func (f *Fabric) checkMember(m *Member) {
	p := Problem{Severity: Warning, PID: m.PID}
	if _, idle := m.Meta[NoWorker]; idle && len(m.Holds) > 0 {
		p, h := p, m.Holds[0]
		p.Group, p.Fix = h.Group, "stop that fabric-node balance"+onHost(m.Host)+", or give it a command; with --watch it only looks"
		f.addProblem(CodeGroupMemberIdle, p, f.command("balance --watch -p %s", h.Group), "%s holds %s of %s, and has no worker", m.PID, plural(h.Count, "index", "indices"), h.Group)
	}
	v := m.Vitals
	if v == nil {
		return
	}
	p.Fix = "have it handle its messages sooner, or send it fewer"
	switch {
	case v.Fill() >= 1:
		f.addProblem(CodeInboxFull, p, f.command("tap --class u"), "%s refuses messages: its inbox is full", m.PID)
	case v.Fill() >= inboxWarningFill:
		f.addProblem(CodeInboxFilling, p, f.command("tap --class u"), "the inbox of %s is nearly full", m.PID)
	}
	if float64(v.Left) < minLeaseLeft*float64(v.Lease) {
		p.Fix, p.causedBy = "give it a longer lease (--ttl), or a server that is nearer", allMembers
		f.addProblem(CodeLeaseRenewLate, p, f.command("doctor"), "%s renews its lease late", m.PID)
	}
}

// ago formats a duration in its largest unit, such as "6m".
func ago(d time.Duration) string {
	for _, u := range []struct {
		unit time.Duration
		name string
	}{{24 * time.Hour, "d"}, {time.Hour, "h"}, {time.Minute, "m"}} {
		if d >= u.unit {
			return fmt.Sprintf("%d%s", d/u.unit, u.name)
		}
	}
	return fmt.Sprintf("%ds", max(d, 0)/time.Second)
}
