package roster

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"runtime"
	"slices"
	"testing"
	"time"
	"unicode/utf8"
	"weak"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
)

// TestNext compares views that follow each other with the result of a map and a sort for the same steps.
// Members come, change and go. Names that are all numbers are sorted as numbers, until one is no number.
func TestNext(t *testing.T) {
	natstest.Medium(t)
	r := rand.New(rand.NewPCG(1, 2))
	v, want := &View{Key: "v.x"}, map[string]Member{}
	for epoch := uint64(1); epoch < 3000; epoch++ {
		a := announcement{Epoch: epoch}
		touched := map[string]bool{}
		for range r.IntN(5) {
			pid := fmt.Sprint(r.IntN(40))
			if r.IntN(200) == 0 {
				pid = "not-a-number"
			}
			if touched[pid] {
				continue
			}
			touched[pid] = true
			if _, here := want[pid]; here && r.IntN(2) == 0 {
				a.Gone = append(a.Gone, Departure{PID: pid})
				delete(want, pid)
			} else {
				want[pid] = Member{PID: pid, Inc: epoch}
				m := want[pid]
				a.Set = append(a.Set, &m)
			}
		}
		if want["not-a-number"].PID != "" && r.IntN(20) == 0 && !touched["not-a-number"] {
			a.Gone = append(a.Gone, Departure{PID: "not-a-number"})
			delete(want, "not-a-number")
		}
		before := lines(v)
		next := v.apply(a)
		if !reflect.DeepEqual(lines(v), before) {
			t.Fatalf("epoch %d: the view before has changed", epoch)
		}
		v = next
		var pids, got []string
		for pid := range want {
			pids = append(pids, pid)
		}
		slices.SortFunc(pids, names.Order(slices.Values(pids)))
		for _, m := range v.Members {
			got = append(got, m.PID)
			if m.Inc != want[m.PID].Inc {
				t.Fatalf("epoch %d: %s has incarnation %d, want %d", epoch, m.PID, m.Inc, want[m.PID].Inc)
			}
		}
		if !slices.Equal(got, pids) {
			t.Fatalf("epoch %d: members %v, want %v", epoch, got, pids)
		}
		for n := range 40 {
			pid := fmt.Sprint(n)
			if m, ok := v.Find(pid); ok != (want[pid].PID != "") || m.Inc != want[pid].Inc {
				t.Fatalf("epoch %d: found %v, %v for %s, want %v", epoch, m, ok, pid, want[pid])
			}
		}
	}
}

// TestStepKeepsNoCopies: a plan works on copies of the members. A view keeps only those that have changed.
func TestStepKeepsNoCopies(t *testing.T) {
	v := &View{Key: "v.x"}
	var list []*Member
	for i := range 100 {
		list = append(list, &Member{PID: fmt.Sprint(i), Inc: 1})
	}
	a, _, _ := v.planStep(&Membership{Members: list})
	v = v.apply(a)
	var copied weak.Pointer[Member]
	a, _, _ = v.planStep(&Membership{Members: list, Plan: func(_, next *View) bool {
		next.Members[3].Slots = "7"
		copied = weak.Make(next.Members[5])
		return false
	}})
	v = v.apply(a)
	runtime.GC()
	if copied.Value() != nil {
		t.Error("the view keeps all that the plan worked on")
	}
	if m, _ := v.Find("3"); m.Slots != "7" {
		t.Errorf("member 3 is %v", m)
	}
}

// lines returns the members as they are now.
func lines(v *View) (all []Member) {
	for _, m := range v.Members {
		all = append(all, *m)
	}
	return all
}

// FuzzView: a record under a view's key is a view of that key, or foreign. A view is read again as it was
// written, and a step to the same members changes nothing.
func FuzzView(f *testing.F) {
	since := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	key := bucketkey.View("members")
	for _, v := range []View{
		{Key: key, Epoch: 1, Token: 7, PID: "a", Members: []*Member{{PID: "a", Inc: 7, Host: "h", Since: since, Meta: map[string]string{"k": "v"}}}},
		{Key: key, Epoch: 2, Token: 9, PID: "b", Gone: []Departure{{PID: "a", Inc: 7, Failed: true}}},
		{Key: key, Epoch: 3, Members: []*Member{{PID: "2", Workers: 2, Membership: 1, Slots: "0-1"}, {PID: "10"}}},
	} {
		data := natstest.Must(json.Marshal(v))(f)
		f.Add(key, data)
		data = natstest.Must(v.encodeRecord())(f)
		f.Add(key, data)
	}
	f.Add(key, []byte(`{"stream":"KV_fab_t_production","seq":7}`))
	f.Add(key, []byte(`{"key":"v.members","epoch":1,"members":[{"pid":"b"},{"pid":"a"},{"pid":"a"},{}]}`))
	f.Add(key, []byte(`{"key":"v.members","epoch":18446744073709551615,"members":null,"gone":[{}]}`))
	f.Fuzz(func(t *testing.T, key string, data []byte) {
		if !utf8.ValidString(key) {
			return // no key of a bucket
		}
		v, err := ParseView(kv.Entry{Key: key, Rev: 9, Value: data})
		if err != nil {
			if e, ok := errors.AsType[*lease.ForeignError](err); !ok || e.Key != key {
				t.Errorf("%q: %v", key, err)
			}
			return
		}
		for _, m := range v.Members {
			v.Find(m.PID)
		}
		written, err := json.Marshal(v)
		if err != nil {
			t.Fatalf("%+v: %v", v, err)
		}
		again, err := ParseView(kv.Entry{Key: v.Key, Rev: 9, Value: written})
		if data == nil || v.Epoch == 0 {
			return // there is none: nothing writes that
		}
		twice, _ := json.Marshal(again)
		if err != nil || !reflect.DeepEqual(twice, written) {
			t.Errorf("%s became %s, %v", written, twice, err)
		}
		packed, err := v.encodeRecord()
		if err != nil {
			t.Fatalf("%+v: %v", v, err)
		}
		if other, err := ParseView(kv.Entry{Key: v.Key, Rev: 9, Value: packed}); v.PID != "" && (err != nil || len(other.Members) != len(v.Members)) {
			t.Errorf("%s became %+v, %v by %s", written, other, err, packed)
		}
		known := map[string]bool{}
		for _, m := range v.Members {
			if known[m.PID] {
				return // somebody is there twice: no coordinator of ours writes that
			}
			known[m.PID] = true
		}
		set, gone := v.diff(v.Members, func(*Member) Departure { return Departure{} })
		if len(set) > 0 || len(gone) > 0 {
			t.Errorf("from %s to its own members: %v, %v", written, set, gone)
		}
		if n := v.apply(announcement{Epoch: v.Epoch}); len(n.Members) != len(v.Members) {
			t.Errorf("the next view of %s has %d members", written, len(n.Members))
		}
	})
}

func TestMassLeaveIsNoFailure(t *testing.T) {
	var join, leave announcement
	for i := range 2 * maxDepartures {
		pid := fmt.Sprint(i)
		join.Set = append(join.Set, &Member{PID: pid, Inc: 1})
		leave.Gone = append(leave.Gone, Departure{PID: pid, Inc: 1, Failed: i%10 == 0})
	}
	full := new(View).apply(join)
	empty := full.apply(leave)

	for name, v := range map[string]*View{"the next view": empty, "a later view": empty.apply(announcement{})} {
		var got []Departure
		for step := range Steps(full, v, nil) {
			got = append(got, step.Departure)
		}
		if !slices.Equal(got, leave.Gone) {
			t.Errorf("%s reports %v, want %v", name, got, leave.Gone)
		}
		if len(v.Gone) != maxDepartures {
			t.Errorf("%s stores %d departures, want %d as in every release", name, len(v.Gone), maxDepartures)
		}
	}
}
