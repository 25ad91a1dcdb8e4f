package status

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// maxSimilarProblems is how many similar problems are listed separately.
const maxSimilarProblems = 3

// allMembers is the PID of a problem that affects every member. Such a problem is the cause of all problems
// that follow from any member's failure.
const allMembers fabric.PID = "*"

// A stallCause is a reason why no member can renew its lease.
type stallCause struct {
	code      Code
	text, fix string
}

var stallCauses = map[kv.Trouble]stallCause{
	kv.Away: {CodeNATSUnreachable, "NATS is unreachable", "start the server, or fix the network path to it"},
	kv.Unanswered: {CodeNATSWritesHang, "NATS does not accept writes: its disk is full or faulty",
		"free space on the server's disk, then restart the server; its log shows which writes failed"},
	kv.NoRoom: {CodeNATSStorageFull, "NATS does not accept writes: JetStream has reached a storage limit",
		"raise max_file for the server or the account, or delete unused streams"},
	kv.Denied: {CodeNATSWriteDenied, "NATS does not accept writes: the members lack permission",
		"restore the members' permissions: fabric-node permissions --help"},
	kv.Unserved: {CodeNATSNoQuorum, "NATS does not accept writes: the bucket has no leader",
		"start the servers that are down, because JetStream needs a majority"},
}

// checkStall reports whether the server is the reason that members have no lease, and adds the problems if
// so. That is the case if no coordinator renews its lease, and a member without a lease reports that its
// writes fail. For a past snapshot, the recorded lapses take the place of those reports.
func (f *Fabric) checkStall() bool {
	i := slices.IndexFunc(f.Gone, func(d Departure) bool { return stallCauses[d.trouble].text != "" })
	if i < 0 || f.Coordinator.Current {
		return false
	}
	why := f.Gone[i].trouble
	if why == kv.Away && (f.Gone[i].Connected || len(f.Members) > 0) { // only some connections are broken
		return false
	}
	f.addProblem(stallCauses[why].code, Problem{Severity: Critical, Fix: stallCauses[why].fix, PID: allMembers}, f.command("doctor"), "%s", stallCauses[why].text)
	f.Stalled = true
	without, since := 0, f.Time
	for i := range f.Gone {
		d := &f.Gone[i]
		unasked := i >= maxProbedMembers && d.listed
		if d.Failed && f.Time.Sub(d.Time) < failureWarningTTL && (d.Connected || d.trouble != kv.NoTrouble || unasked) {
			d.Reason, d.trouble = "it cannot renew its lease", why
			without, since = without+1, earliest(d.Time, since)
		}
	}
	f.addProblem(CodeLeasesExpired, Problem{Severity: Critical, causedBy: allMembers}, f.command("history"), "%s had no lease for %s",
		plural(without, "member has", "members have"), ago(f.Time.Sub(since)))
	return true
}

// plural returns a number with the words that fit it.
func plural(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}

// orderProblems sorts the root causes by severity, and puts the consequences of each behind it. A cause
// takes the severity of its worst consequence.
func (f *Fabric) orderProblems() {
	ends := map[fabric.PID]bool{}
	for _, p := range f.Problems {
		ends[p.PID] = ends[p.PID] || p.isDeparture || p.PID == allMembers
	}
	var causes []Problem
	follow := map[fabric.PID][]Problem{}
	for _, p := range f.Problems {
		switch {
		case p.causedBy == "", p.isDeparture && f.Stalled: // a crash is independent of the server's problem
			causes = append(causes, p)
		case !p.isDeparture && ends[p.causedBy] && (f.Stalled || !ends[allMembers]):
			follow[p.causedBy] = append(follow[p.causedBy], p)
		case ends[allMembers]:
			follow[allMembers] = append(follow[allMembers], p)
		default:
			causes = append(causes, p)
		}
	}
	var chains [][]Problem
	for _, p := range mergeSimilar(causes) {
		var below []Problem
		if p.isDeparture || p.PID == allMembers {
			below = follow[p.PID]
			for _, pid := range p.Also {
				below = append(below, follow[fabric.PID(pid)]...)
			}
		}
		slices.SortStableFunc(below, bySeverity)
		below = mergeSimilar(below)
		for i := range below {
			below[i].Follows = true
			p.Severity = min(p.Severity, below[i].Severity)
		}
		if p.PID == allMembers {
			p.PID = ""
			chains = slices.Insert(chains, 0, append([]Problem{p}, below...))
		} else {
			chains = append(chains, append([]Problem{p}, below...))
		}
	}
	slices.SortStableFunc(chains, func(a, b []Problem) int { return bySeverity(a[0], b[0]) })
	f.Problems = append([]Problem{}, slices.Concat(chains...)...)
}

// Causes yields each root cause with its consequences.
func (f *Fabric) Causes() iter.Seq2[Problem, []Problem] {
	return func(yield func(Problem, []Problem) bool) {
		for rest := f.Problems; len(rest) > 0; {
			n := 1
			for n < len(rest) && rest[n].Follows {
				n++
			}
			if !yield(rest[0], rest[1:n]) {
				return
			}
			rest = rest[n:]
		}
	}
}

// bySeverity sorts critical problems before warnings.
func bySeverity(a, b Problem) int { return strings.Compare(string(a.Severity), string(b.Severity)) }

// mergeSimilar combines problems that differ only in their member, election or group, if there are more
// than maxSimilarProblems of them.
func mergeSimilar(problems []Problem) []Problem {
	about := map[string][]string{}
	for _, p := range problems {
		about[p.template] = append(about[p.template], cmp.Or(string(p.PID), p.Election, p.Group))
	}
	told := map[string]bool{}
	problems = slices.DeleteFunc(problems, func(p Problem) bool {
		again := told[p.template]
		told[p.template] = true
		return again && len(about[p.template]) > maxSimilarProblems
	})
	for i := range problems {
		if p := &problems[i]; len(about[p.template]) > maxSimilarProblems {
			p.Also = about[p.template][1:]
			p.Text += fmt.Sprintf("; %d others have the same problem", len(p.Also))
		}
	}
	return problems
}
