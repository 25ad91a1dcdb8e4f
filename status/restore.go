package status

import "github.com/natsfabric/natsfabric/internal/kv"

// CodeRestoreUnfinished means that the restore of a backup is in progress or was interrupted. No
// process can join until it has finished.
const CodeRestoreUnfinished Code = "restore_unfinished"

// reportUnfinishedRestore takes the place of all other checks. The records show the time of the
// backup, and some may be missing, so their advice would mislead. The saved members cannot be
// running.
func (f *Fabric) reportUnfinishedRestore() {
	f.Members = []Member{}
	p := Problem{Severity: Critical, Fix: kv.RestoreFix + ": " + f.command("fabric restore FILE")}
	f.addProblem(CodeRestoreUnfinished, p, f.command("doctor"), kv.RestoreProblem)
	f.orderProblems()
}
