// Package overduerecord declares the record in which a process lists its overdue work. Package
// fabric writes it, and package status reads it.
//
// The list is not a field of the session, because that reaches readers only through the view, and
// the nodes of jobs are often guests, which appear in no view.
package overduerecord

import (
	"encoding/json"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/work"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

const (
	// TTL is how long the server keeps a record. A record counts only while its incarnation is alive.
	TTL = 2 * time.Minute
	// RefreshInterval is how often a process rewrites a record that lists any work.
	RefreshInterval = TTL / 4
	// maxWork keeps a record below the smallest max_payload, even with the longest lock names.
	maxWork = 4
)

// A Record lists the overdue work of one incarnation. It is empty once the work has returned.
type Record struct {
	Key  string `json:"key"`
	PID  string `json:"pid"`
	Inc  uint64 `json:"inc"`
	Host string `json:"host,omitempty"`
	Work []Work `json:"work,omitempty"`
}

// Work is the stored form of a [work.Overdue].
type Work struct {
	Kind     work.Kind `json:"kind"`
	Name     string    `json:"name"`
	Callback string    `json:"callback,omitempty"`
	Hung     bool      `json:"hung,omitempty"`
}

// New returns the record for the first entries of overdue.
func New(pid string, inc uint64, host string, overdue []work.Overdue) Record {
	r := Record{Key: bucketkey.OverdueWork(pid), PID: pid, Inc: inc, Host: host}
	for _, o := range overdue[:min(len(overdue), maxWork)] {
		r.Work = append(r.Work, Work{Kind: o.Kind, Name: o.Name, Callback: o.Callback, Hung: o.Hung})
	}
	return r
}

// Parse returns the record in e. It reports false if e is empty or was not written by a node.
func Parse(e kv.Entry) (r Record, ok bool) {
	if json.Unmarshal(e.Value, &r) != nil || names.CheckPID(r.PID) != nil {
		return Record{}, false
	}
	r.Work = r.Work[:min(len(r.Work), maxWork)]
	return r, r.Key == e.Key && r.Key == bucketkey.OverdueWork(r.PID)
}
