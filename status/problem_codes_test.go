package status

import (
	"encoding/json"
	"slices"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
)

// Programs filter problems by their code in JSON, so the codes are spelled out here.
func TestProblemCodesInJSON(t *testing.T) {
	now := time.Now()
	failed := func(d Departure) []Departure {
		d.PID, d.Failed, d.Time = "b", true, now
		return []Departure{d}
	}
	for _, tt := range []struct {
		fabric Fabric
		want   []string
	}{
		{Fabric{Gone: failed(Departure{})}, []string{"member_failed"}},
		{Fabric{Gone: failed(Departure{Connected: true})}, []string{"member_hung"}},
		{Fabric{Gone: failed(Departure{trouble: kv.Denied})}, []string{"member_denied"}},
		{Fabric{Gone: failed(Departure{}), Elections: []Election{{Name: "e", Lost: "b"}}}, []string{"member_failed", "no_leader"}},
		{Fabric{Elections: []Election{{Name: "e", Foreign: true}}}, []string{"foreign_record"}},
		{Fabric{Groups: []Group{{Name: "g", Total: 2, Held: 1}}}, []string{"group_unassigned"}},
		{Fabric{Jobs: []Job{{Name: "j", failures: []election.Run{{Attempt: 1, Ended: now, Failure: "x"}}}}}, []string{"job_failed"}},
		{Fabric{Mail: []Mail{{PID: "b", Waiting: 1}}}, []string{"mail_undelivered"}},
		{Fabric{Groups: []Group{{Name: "g", Members: []Holder{{}}}}, Streams: []Stream{{Name: "S", Group: "g", Members: 1, Stuck: []Stuck{{Crashes: 1}}}}}, []string{"consumer_stuck"}},
	} {
		f := tt.fabric
		f.Cluster, f.Env, f.Time = "c", fabric.DefaultEnv, now
		f.Coordinator.Current, f.Members = true, []Member{{PID: "a"}}
		f.findProblems()
		data, err := json.Marshal(f.Problems)
		if err != nil {
			t.Fatal(err)
		}
		var problems []struct {
			Code string `json:"code"`
		}
		if err := json.Unmarshal(data, &problems); err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, p := range problems {
			got = append(got, p.Code)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("codes %q, want %q: %s", got, tt.want, data)
		}
	}
}
