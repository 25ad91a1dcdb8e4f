package status

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// backupEntry returns the record of a job "backup" that has run on host.
func backupEntry(t *testing.T, rev uint64, host string) kv.Entry {
	job := election.Job{Runs: []election.Run{{Host: host, Attempt: 1}}, Rivals: []string{"other"}}
	key := bucketkey.ElectionValue("backup", electionrecord.JobValue)
	record := map[string]any{"key": key, "token": 1, "text": string(natstest.Must(json.Marshal(job))(t))}
	return kv.Entry{Key: key, Rev: rev, Value: natstest.Must(json.Marshal(record))(t)}
}

// parseBackup returns the job "backup" as a snapshot of entries has it.
func parseBackup(cache *recordCache, only Scope, entries ...kv.Entry) jobRecord {
	r := reader{cfg: Config{Only: only}, records: cache}
	s := snapshot{jobs: entries}
	r.parseJobs(&s)
	return s.jobRecords["backup"]
}

func TestJobCacheReusesAnUnchangedJob(t *testing.T) {
	for _, between := range []Scope{{Part: PartLocks}, {Part: PartElections, Name: "other"}} {
		var cache recordCache
		first := parseBackup(&cache, Scope{}, backupEntry(t, 1, "a"))
		parseBackup(&cache, between)

		second := parseBackup(&cache, Scope{}, backupEntry(t, 2, "a"))
		if second.job != first.job {
			t.Errorf("after a read of %+v, the job was parsed again, want it reused", between)
		}
		if second.rev != 2 {
			t.Errorf("the rewritten job has revision %d, want 2", second.rev)
		}
	}
}

func TestJobCacheFollowsChanges(t *testing.T) {
	var cache recordCache
	for _, host := range []string{"a", "b"} { // the revision repeats, as after a restore
		if got := parseBackup(&cache, Scope{}, backupEntry(t, 1, host)).job.Runs[0].Host; got != host {
			t.Errorf("the job ran on %q, want %q", got, host)
		}
	}

	malformed := backupEntry(t, 2, "a")
	malformed.Value = []byte("{")
	for name, entries := range map[string][]kv.Entry{"malformed": {malformed}, "deleted": nil} {
		parseBackup(&cache, Scope{}, backupEntry(t, 1, "a"))
		parseBackup(&cache, Scope{}, entries...)
		if got := cache.parsedJobs.byName; len(got) != 0 {
			t.Errorf("the cache of a %s job has %v, want nothing", name, got)
		}
	}
}

func TestJobCacheIsSafeFromCallers(t *testing.T) {
	cached := parseJob(backupEntry(t, 1, "a"))
	jobOf("backup", cached, "", time.Now()).Rivals[0] = "changed"
	if got := cached.Rivals[0]; got != "other" {
		t.Errorf("the cached rival is %q, want %q", got, "other")
	}
}
