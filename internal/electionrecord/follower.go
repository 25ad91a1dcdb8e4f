// Package follower stores and reads which processes follow the schedule of a job. Package election uses the records to
// notice that nobody is left for a job's schedule, and package status to list a job's hosts.
package follower

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/lease"
	"github.com/natsfabric/natsfabric/internal/token"
)

const (
	// TTL is how long the server keeps a record. It only removes the records of processes that are gone: whether a
	// follower is alive depends on its lease.
	TTL = time.Hour
	// RefreshInterval is how often a follower rewrites its record, so that it does not expire.
	RefreshInterval = TTL / 4
)

// Key returns the key of the record that pid keeps for job. It accepts wildcards. The permissions of every member
// allow it to write this key: see [lease.KeyLater].
func Key(pid, job string) string { return "n." + token.WritePID(pid) + ".job." + job }

// A Record says that one incarnation of a process follows the schedule of a job.
type Record struct {
	Key      string    `json:"key"`
	PID      string    `json:"pid"`
	Inc      uint64    `json:"inc"`
	Host     string    `json:"host,omitempty"`
	Job      string    `json:"job"`
	Schedule string    `json:"schedule"`
	Since    time.Time `json:"since"` // when the process started to follow, on the server's clock
	// Changed is set if the previous process with this PID had another schedule.
	Changed bool `json:"changed,omitempty"`
	// Stopped is set when the process no longer follows the schedule. Its node may still be running.
	Stopped bool `json:"stopped,omitempty"`
}

// Parse returns the record in e. It reports false if e is empty or was not written by a follower.
func Parse(e kv.Entry) (r Record, ok bool) {
	ok = json.Unmarshal(e.Value, &r) == nil && token.CheckPID(r.PID) == nil && r.Key == e.Key && r.Key == Key(r.PID, r.Job)
	return r, ok
}

// A Follower is a Record together with the state of its process.
type Follower struct {
	Record
	// Ended is zero while the process follows the schedule. Otherwise it is about when the process stopped, on the
	// server's clock.
	Ended time.Time
}

// Active reports whether the process follows the schedule now.
func (f Follower) Active() bool { return f.Ended.IsZero() }

// List reads the current and recent followers of job, which may be the wildcard "*". now is the time on the server's
// clock, read before the call.
func List(ctx context.Context, b *kv.Bucket, job string, now time.Time) ([]Follower, error) {
	entries, err := b.List(ctx, Key("*", job))
	if err != nil {
		return nil, err
	}
	var followers []Follower
	var keys []string
	for _, e := range entries {
		if r, ok := Parse(e); ok {
			followers = append(followers, Follower{Record: r, Ended: e.Stored})
			if !r.Stopped {
				keys = append(keys, lease.KeyPID(r.PID), lease.KeySession(r.PID))
			}
		}
	}
	slices.Sort(keys)
	entries, err = b.GetAll(ctx, slices.Compact(keys)) // one process may follow hundreds of jobs
	if err != nil {
		return nil, err
	}
	byKey := make(map[string]kv.Entry, len(entries))
	for _, e := range entries {
		byKey[e.Key] = e
	}
	for i := range followers {
		f := &followers[i]
		claim := byKey[lease.KeyPID(f.PID)]
		session, alive := lease.Alive(claim, byKey[lease.KeySession(f.PID)], now)
		switch {
		case f.Stopped:
		case alive && session.Inc == f.Inc:
			f.Ended = time.Time{}
		case claim.Stored.After(f.Ended): // the process left or was found dead then
			f.Ended = claim.Stored
		}
	}
	return followers, nil
}
