package status

import (
	"bytes"
	"sync"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// A jobRecord is the parsed record of a job.
type jobRecord struct {
	rev   uint64
	value []byte // what job was parsed from
	// Snapshots share job. So it is never changed, and a Fabric must not refer to its slices.
	job *jobSummary
}

// A jobCache keeps the jobs of the last snapshot, because parsing their runs again would be most of
// the cost of the next one. It is safe for concurrent use.
type jobCache struct {
	mu     sync.Mutex
	byName map[string]jobRecord // replaced, but never changed
}

// parse returns the jobs in entries by name, and reuses the cached ones whose record is unchanged.
// It compares the bytes, because a revision can repeat after the bucket is lost or restored.
func (c *jobCache) parse(entries []kv.Entry) map[string]jobRecord {
	c.mu.Lock()
	cached := c.byName
	c.mu.Unlock()

	records := make(map[string]jobRecord, len(entries))
	for _, e := range entries {
		name, _ := bucketkey.ElectionOf(e.Key)
		job := cached[name].job
		if !bytes.Equal(cached[name].value, e.Value) {
			job = parseJob(e)
		}
		if job != nil {
			records[name] = jobRecord{rev: e.Rev, value: e.Value, job: job}
		}
	}
	return records
}

// replace sets the cache to records, which the caller must not change afterwards.
func (c *jobCache) replace(records map[string]jobRecord) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.byName = records
}

// parseJob returns the job in e, or nil if e is malformed or has neither a run nor a next time.
func parseJob(e kv.Entry) *jobSummary {
	value, err := lease.ValueOf(e)
	if err != nil {
		return nil
	}
	job, err := electionrecord.ParseJob[election.Job](value)
	if err != nil || len(job.Runs) == 0 && job.Next.IsZero() {
		return nil
	}
	return summarizeJob(&job)
}
