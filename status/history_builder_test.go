package status

import (
	"encoding/json"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/coordination/lease"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestMissedTerms(t *testing.T) {
	claim := func(state string, term uint64) lease.ClaimRecord {
		return lease.ClaimRecord{Key: "c.e.billing", State: state, PID: "a", Inc: 7, Term: term}
	}
	held := func(term uint64) lease.ClaimRecord { return claim("held", term) }
	released := func(term uint64) lease.ClaimRecord { return claim("released", term) }
	jobRun := func(term uint64) lease.ClaimRecord {
		r := held(term)
		r.Job = &lease.JobReport{By: "host"}
		return r
	}

	for _, tt := range []struct {
		name     string
		recorded []lease.ClaimRecord
		want     []string
	}{
		{"one term is skipped", []lease.ClaimRecord{held(4), held(6)}, []string{"terms of billing missing from the history: 1"}},
		{"terms are skipped between two releases", []lease.ClaimRecord{held(4), released(4), released(8)}, []string{"terms of billing missing from the history: 3"}},
		{"a later record of the same term repeats nothing", []lease.ClaimRecord{held(4), held(7), released(7)}, []string{"terms of billing missing from the history: 2"}},
		{"only the end of a term is skipped", []lease.ClaimRecord{held(4), held(5)}, nil},
		{"only the start of a term is skipped", []lease.ClaimRecord{held(4), released(5)}, nil},
		{"recording begins in a later term", []lease.ClaimRecord{held(4)}, nil},
		{"the terms start over in a new bucket", []lease.ClaimRecord{held(4), held(1)}, nil},
		{"runs of a job are skipped", []lease.ClaimRecord{jobRun(4), jobRun(8)}, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := newHistoryBuilder()
			for i, r := range tt.recorded {
				value := natstest.Must(json.Marshal(r))(t)
				stored := time.Unix(1e9+int64(10*i), 0)
				b.apply(kv.Past{Key: r.Key, Rev: uint64(10 + i), Value: value, Stored: stored})
			}

			var got []string
			for _, e := range b.events {
				if e.Type == Missing && e.Name == "billing" {
					got = append(got, e.Text)
				}
			}
			if !slices.Equal(got, tt.want) {
				t.Errorf("the notices are %q, want %q", got, tt.want)
			}
		})
	}
}

func TestMissingEventIsAbout(t *testing.T) {
	for _, tt := range []struct {
		name     string
		election string
		asked    string
		want     bool
	}{
		{name: "missing terms concern their election", election: "billing", asked: "billing", want: true},
		{name: "missing terms concern no other election", election: "billing", asked: "shipping", want: false},
		{name: "missing member lists concern every name", asked: "shipping", want: true},
	} {
		if got := (Event{Type: Missing, Name: tt.election}).About(tt.asked); got != tt.want {
			t.Errorf("%s: About(%q) = %t, want %t", tt.name, tt.asked, got, tt.want)
		}
	}
}
