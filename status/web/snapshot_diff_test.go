package web

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/ops/statuswatch"
	"github.com/natsfabric/natsfabric/status"
)

// apply is what the page does with a difference.
func apply(before []status.Member, d snapshotDiff) []status.Member {
	members := map[fabric.PID]status.Member{}
	var order []fabric.PID
	for _, m := range before {
		members[m.PID] = m
		order = append(order, m.PID)
	}
	for _, m := range d.Fabric.Members {
		members[m.PID] = m
	}
	if d.Order != nil {
		order = d.Order
	}
	var after []status.Member
	for _, pid := range order {
		after = append(after, members[pid])
	}
	return after
}

// If one of a thousand members has changed, only that one is sent, and the page has all of them again.
func TestDifference(t *testing.T) {
	member := func(pid string, leads ...string) status.Member {
		return status.Member{PID: fabric.PID(pid), Since: time.Unix(1, 0), Leads: leads, Vitals: &status.Vitals{Limit: 1000}}
	}
	before := &status.Fabric{}
	for i := range 1000 {
		before.Members = append(before.Members, member("node-"+string(rune('a'+i%26))+string(rune('a'+i/26))))
	}
	same := func(members []status.Member) *status.Fabric {
		return &status.Fabric{Members: append([]status.Member{}, members...)}
	}
	counted := same(before.Members)
	for i := range counted.Members {
		counted.Members[i].Vitals = &status.Vitals{Limit: 1000, Sent: 7, Waiting: 1} // nobody sees that
	}
	full := same(before.Members)
	full.Members[3].Vitals = &status.Vitals{Limit: 1000, Waiting: 1000}
	leads := same(before.Members)
	leads.Members[5] = member(string(leads.Members[5].PID), "billing")
	for name, c := range map[string]struct {
		now           *status.Fabric
		sent, without int
		order         bool
	}{
		"nothing":          {same(before.Members), 0, 0, false},
		"only counters":    {counted, 0, 0, false},
		"an inbox is full": {full, 1, 0, false},
		"a new leader":     {leads, 1, 0, false},
		"one less":         {same(before.Members[1:]), 0, 1, true},
		"one more":         {same(append([]status.Member{member("new")}, before.Members...)), 1, 0, true},
		"nobody":           {same(nil), 0, 1000, true},
	} {
		d := diffSnapshots(before, c.now)
		if len(d.Fabric.Members) != c.sent || len(d.Without) != c.without || (d.Order != nil) != c.order {
			t.Errorf("%s: %d members are sent, %d gone, a new order %v", name, len(d.Fabric.Members), len(d.Without), d.Order != nil)
		}
		var read snapshotDiff
		natstest.Check(t, json.Unmarshal(marshal(d), &read))
		after := apply(before.Members, read)
		if len(after) != len(c.now.Members) {
			t.Fatalf("%s: the page has %d members, want %d", name, len(after), len(c.now.Members))
		}
		for i := range after {
			if m := &c.now.Members[i]; after[i].PID != m.PID || !reflect.DeepEqual(after[i].Leads, m.Leads) || inboxPercent(after[i].Vitals) != inboxPercent(m.Vitals) {
				t.Errorf("%s: the page has %+v, want %+v", name, after[i], *m)
			}
		}
	}
}

// Only a viewer that has asked for patches is spared the unchanged jobs and elections.
func TestUpdateOfJobs(t *testing.T) {
	before := &status.Fabric{
		Jobs:      []status.Job{{Name: "busy"}, {Name: "deleted"}, {Name: "idle"}},
		Elections: []status.Election{{Name: "busy"}, {Name: "deleted"}, {Name: "idle"}},
	}
	now := &status.Fabric{
		Jobs:      []status.Job{{Name: "busy", Result: status.Running}, {Name: "idle"}, {Name: "new"}},
		Elections: []status.Election{{Name: "busy", PID: "a"}, {Name: "idle"}, {Name: "new"}},
	}
	page := &Page{}
	for _, c := range []struct {
		acceptsPatches bool
		counts         map[string]int // how often the update has each text
	}{
		{acceptsPatches: true, counts: map[string]int{
			"event: patch": 1, `"busy"`: 2, `"new"`: 2, `"idle"`: 0,
			`"removed_jobs":["deleted"]`: 1, `"removed_elections":["deleted"]`: 1,
		}},
		{counts: map[string]int{"event: change": 1, `"busy"`: 2, `"new"`: 2, `"idle"`: 2, `"deleted"`: 0}},
	} {
		w := httptest.NewRecorder()
		v := viewer{page: page, w: w, control: http.NewResponseController(w), lastSnapshot: 1, acceptsPatches: c.acceptsPatches}
		natstest.Check(t, v.sendSnapshot(statuswatch.Snapshot{Number: 2, Previous: before, Fabric: now}))
		for text, want := range c.counts {
			if got := strings.Count(w.Body.String(), text); got != want {
				t.Errorf("the update has %s %d times, want %d:\n%s", text, got, want, w.Body)
			}
		}
	}
}
