package status

import (
	"slices"
	"strings"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/record/overduerecord"
	"github.com/natsfabric/natsfabric/internal/coordination/work"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// parseOverdueWork returns the current records that list overdue work, in the order of their PIDs.
func parseOverdueWork(entries []kv.Entry, serverNow time.Time) (records []overduerecord.Record) {
	for _, e := range entries {
		if record, ok := overduerecord.Parse(e); ok && len(record.Work) > 0 && !e.Outlived(overduerecord.TTL, serverNow) {
			records = append(records, record)
		}
	}
	slices.SortFunc(records, func(a, b overduerecord.Record) int { return strings.Compare(a.PID, b.PID) })
	return records
}

// addOverdueWork adds the records of the processes that are alive.
func (s *snapshot) addOverdueWork(f *Fabric) {
	for _, r := range s.overdue {
		if s.alive(r.PID, r.Inc) {
			f.overdue = append(f.overdue, r)
		}
	}
}

// checkOverdueWork reports work that should have returned.
func (f *Fabric) checkOverdueWork() {
	for _, r := range f.overdue {
		for _, w := range r.Work {
			f.addOverdueProblem(fabric.PID(r.PID), r.Host, w)
		}
	}
}

func (f *Fabric) addOverdueProblem(pid fabric.PID, host string, w overduerecord.Work) {
	p := Problem{PID: pid}
	switch w.Kind {
	case work.Election:
		p.Election = printable(w.Name)
	case work.Group:
		p.Group = printable(w.Name)
	case work.Lock:
		p.Lock = w.Name
	}

	id := work.ID{Kind: w.Kind, Name: w.Name, Callback: w.Callback}
	text := printable(work.Overdue{ID: id, Hung: w.Hung}.String())
	restart := "restart " + string(pid) + onHost(host) + ", and look for a call that ignores its context or has no timeout"
	details := f.command("history %s", pid)

	if w.Hung {
		p.Severity = Critical
		p.Fix = restart
		f.addProblem(CodeWorkHung, p, details, "in %s, %s, perhaps beside its successor", pid, text)
		return
	}
	p.Severity = Warning
	p.Fix = "if it does not end, " + restart
	f.addProblem(CodeWorkOverdue, p, details, "in %s, %s", pid, text)
}
