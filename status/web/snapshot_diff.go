package web

import (
	"encoding/json"
	"math"
	"reflect"
	"sync"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/statuswatch"
	"github.com/natsfabric/natsfabric/status"
)

// encoded returns v as JSON.
func encoded(v any) []byte {
	data, _ := json.Marshal(v) // cannot fail: v consists of texts, numbers and times
	return data
}

// A frame is a scene in the form in which it is sent, encoded once for all viewers.
type frame struct {
	number uint64
	whole  func() []byte // returns the whole fabric
	change func() []byte // returns what is new since the scene before; nil if there was no scene to compare with
}

// frameOf returns the frame of the newest scene.
func (p *Page) frameOf(s statuswatch.Scene) frame {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.frame.number != s.Number {
		p.frame = frame{number: s.Number, whole: sync.OnceValue(func() []byte { return encoded(s.Fabric) })}
		if s.Before != nil {
			p.frame.change = sync.OnceValue(func() []byte { return encoded(differenceOf(s.Before, s.Fabric)) })
		}
	}
	return p.frame
}

// A difference is what a viewer of one snapshot needs in order to show the next.
type difference struct {
	// Fabric is the new snapshot, but its Members are only those that look different.
	Fabric  *status.Fabric `json:"fabric"`
	Without []fabric.PID   `json:"without"` // those who are no longer members
	Order   []fabric.PID   `json:"order"`   // the order of all members; null if it is as before
}

// differenceOf returns the difference between two snapshots. It leaves out members that have only counted
// on, because the page does not show their counters. So of 1000 members only few are sent.
func differenceOf(before, now *status.Fabric) difference {
	next := *now
	next.Members = []status.Member{}
	d := difference{Fabric: &next, Without: []fabric.PID{}}
	old := make(map[fabric.PID]*status.Member, len(before.Members))
	for i := range before.Members {
		old[before.Members[i].PID] = &before.Members[i]
	}
	same := len(before.Members) == len(now.Members)
	for i := range now.Members {
		m := &now.Members[i]
		same = same && before.Members[i].PID == m.PID
		if was := old[m.PID]; was == nil || !alike(was, m) {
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

// alike reports whether two states of a member look the same on the page.
func alike(a, b *status.Member) bool {
	if (a.Vitals == nil) != (b.Vitals == nil) || a.Vitals != nil && percent(a.Vitals) != percent(b.Vitals) {
		return false
	}
	x, y := *a, *b
	x.Vitals, y.Vitals = nil, nil
	return reflect.DeepEqual(x, y)
}

// percent returns how full an inbox is, as the page shows it. Only a full inbox has 100.
func percent(v *status.Vitals) int {
	if fill := v.Fill(); fill < 1 {
		return min(int(math.Round(fill*100)), 99)
	}
	return 100
}
