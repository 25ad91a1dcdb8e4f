package status

import (
	"context"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A PreemptionLoop describes a candidate with election.Config.Preempt that repeatedly takes over an [Election] and then
// stops leading within a minute, usually because its program fails at startup.
type PreemptionLoop struct {
	PID        fabric.PID `json:"pid"`                 // the candidate that took over last
	ShortTerms int        `json:"short_terms"`         // how often in a row that has happened
	NotBefore  time.Time  `json:"not_before,omitzero"` // the next preemption is delayed until then
}

// minShortTerms is the number of short terms that make a loop. One may be a restart during a deployment.
const minShortTerms = 2

// readPreemptions reads the records of the last preemptions, if an election has had enough terms for a loop: each short
// term is followed by one of another leader.
func (r *reader) readPreemptions(ctx context.Context, s *snapshot) (err error) {
	var claims []kv.Entry
	for _, v := range s.electionRecords {
		if v.claim.Job == nil && v.claim.Term > 2*minShortTerms {
			claims = append(claims, *v.entry)
		}
	}
	s.preemptions, err = readValues(ctx, r.records.preemptions, electionrecord.PreemptionValue, claims)
	return err
}

// addPreemptionLoops marks the elections of f that are in a loop. A loop is over when the preferred candidate leads, or
// has let its next chance to preempt pass.
func (s *snapshot) addPreemptionLoops(f *Fabric) {
	for _, entry := range s.preemptions {
		value, err := lease.ValueOf(entry)
		record, ok := electionrecord.ParsePreemption(value)
		if err != nil || !ok || record.ShortTerms < minShortTerms || names.CheckPID(record.PID) != nil {
			continue
		}
		name, _ := bucketkey.ElectionOf(entry.Key)
		i := slices.IndexFunc(f.Elections, func(e Election) bool { return e.Name == name })
		if i < 0 || f.Elections[i].PID != "" && f.Elections[i].Priority >= record.Priority {
			continue
		}
		if f.Time.Sub(newest(record.At, record.NotBefore)) < electionrecord.ShortTerm {
			f.Elections[i].PreemptionLoop = &PreemptionLoop{fabric.PID(record.PID), record.ShortTerms, record.NotBefore.UTC()}
		}
	}
}

func (f *Fabric) checkPreemptionLoops() {
	for _, e := range f.Elections {
		if loop := e.PreemptionLoop; loop != nil && names.Check("election", e.Name) == nil {
			p := Problem{Severity: Warning, Election: e.Name}
			p.Fix = "fix its program, then hand over without waiting: " + f.command("election transfer %s", e.Name)
			f.addProblem(CodePreemptionLoop, p, f.command("history %s", e.Name),
				"%s took over %s %d times and stopped leading within a minute each time; its next takeover is delayed", loop.PID, e.Name, loop.ShortTerms)
		}
	}
}
