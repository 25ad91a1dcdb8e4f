package web

import (
	"encoding/json"
	"maps"
	"math"
	"reflect"
	"slices"
	"sync"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/ops/statuswatch"
	"github.com/natsfabric/natsfabric/status"
)

// marshal returns v as JSON.
func marshal(v any) []byte {
	data, _ := json.Marshal(v) // cannot fail: v consists of strings, numbers and times
	return data
}

// An encodedSnapshot is a snapshot in JSON. It is encoded on first use, and shared by all viewers.
type encodedSnapshot struct {
	number uint64
	full   func() []byte // returns the whole fabric
	diff   func() []byte // returns a snapshotDiff; nil if there is no previous snapshot
	patch  func() []byte // returns a snapshotPatch; nil if diff is
}

// encode returns the encoding of s, which it caches until the next snapshot.
func (p *Page) encode(s statuswatch.Snapshot) encodedSnapshot {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.encoded.number != s.Number {
		s.Fabric = p.completeProblems(s.Fabric)
		p.encoded = encodedSnapshot{number: s.Number, full: sync.OnceValue(func() []byte { return marshal(s.Fabric) })}
		if s.Previous != nil {
			p.encoded.diff = sync.OnceValue(func() []byte { return marshal(diffSnapshots(s.Previous, s.Fabric)) })
			p.encoded.patch = sync.OnceValue(func() []byte { return marshal(newSnapshotPatch(s.Previous, s.Fabric)) })
		}
	}
	return p.encoded
}

// A snapshotDiff turns one snapshot into the next. The dashboard's script depends on its JSON names.
type snapshotDiff struct {
	// Fabric is the new snapshot, except that Members has only those that render differently.
	Fabric  *status.Fabric `json:"fabric"`
	Without []fabric.PID   `json:"without"` // members that were removed
	Order   []fabric.PID   `json:"order"`   // the order of all members; null if it is unchanged
}

// diffSnapshots returns the difference between two snapshots. It omits members in which only counters
// changed, because the dashboard does not show them. That keeps updates small in a fabric of 1000 members.
func diffSnapshots(before, now *status.Fabric) snapshotDiff {
	next := *now
	next.Members = []status.Member{}
	d := snapshotDiff{Fabric: &next, Without: []fabric.PID{}}
	old := make(map[fabric.PID]*status.Member, len(before.Members))
	for i := range before.Members {
		old[before.Members[i].PID] = &before.Members[i]
	}
	same := len(before.Members) == len(now.Members)
	for i := range now.Members {
		m := &now.Members[i]
		same = same && before.Members[i].PID == m.PID
		if was := old[m.PID]; was == nil || !rendersSame(was, m) {
			next.Members = append(next.Members, *m)
		}
		delete(old, m.PID)
	}
	for pid := range old {
		d.Without = append(d.Without, pid)
	}
	if !same {
		d.Order = make([]fabric.PID, 0, len(now.Members))
		for _, m := range now.Members {
			d.Order = append(d.Order, m.PID)
		}
	}
	return d
}

// A snapshotPatch is a snapshotDiff whose Fabric also omits the unchanged jobs and elections. With
// thousands of jobs, those are nearly all of a snapshot.
type snapshotPatch struct {
	snapshotDiff
	RemovedJobs      []string `json:"removed_jobs,omitempty"`
	RemovedElections []string `json:"removed_elections,omitempty"`
}

func newSnapshotPatch(before, now *status.Fabric) snapshotPatch {
	p := snapshotPatch{snapshotDiff: diffSnapshots(before, now)}
	p.Fabric.Jobs, p.RemovedJobs = diffByName(before.Jobs, now.Jobs,
		func(j *status.Job) string { return j.Name })
	p.Fabric.Elections, p.RemovedElections = diffByName(before.Elections, now.Elections,
		func(e *status.Election) string { return e.Name })
	return p
}

// diffByName returns the items that are new or have changed, and the names of those that are gone.
func diffByName[T any](before, now []T, nameOf func(*T) string) (changed []T, removed []string) {
	old := make(map[string]*T, len(before))
	for i := range before {
		old[nameOf(&before[i])] = &before[i]
	}

	changed = []T{}
	for i := range now {
		name := nameOf(&now[i])
		if !reflect.DeepEqual(old[name], &now[i]) {
			changed = append(changed, now[i])
		}
		delete(old, name)
	}
	return changed, slices.Sorted(maps.Keys(old))
}

// rendersSame reports whether two states of a member look the same on the dashboard.
func rendersSame(a, b *status.Member) bool {
	if (a.Vitals == nil) != (b.Vitals == nil) || a.Vitals != nil && inboxPercent(a.Vitals) != inboxPercent(b.Vitals) {
		return false
	}
	x, y := *a, *b
	x.Vitals, y.Vitals = nil, nil
	return reflect.DeepEqual(x, y)
}

// inboxPercent returns how full an inbox is, rounded as on the dashboard. Only a full inbox has 100.
func inboxPercent(v *status.Vitals) int {
	if fill := v.Fill(); fill < 1 {
		return min(int(math.Round(fill*100)), 99)
	}
	return 100
}
