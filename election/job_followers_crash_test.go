package election_test

import (
	"context"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/coordination/inside"
	"github.com/natsfabric/natsfabric/internal/coordination/record/electionrecord"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/bucketkey"
	"github.com/natsfabric/natsfabric/status"
)

// The record that says "stopped" expires, and the crash brings back the one that it had replaced.
func TestStoppedFollowerStaysAwayAfterAServerCrash(t *testing.T) {
	natstest.Gate(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		ctx := t.Context()
		node := natstest.Must(fabric.Join(ctx, fabric.Config{Cluster: "shop", PID: "a", NATS: s.Link().Options(), Lease: time.Minute}))(t)
		defer node.Leave(ctx)
		job := natstest.Must(election.New(node, election.Config{Name: "report"}))(t)
		follow := func(every time.Duration) {
			job.Each(within(t, time.Minute), election.Every(every), func(context.Context, *election.Term, time.Time) error { return nil })
		}
		readRecord := func() (electionrecord.FollowerRecord, bool) {
			bucket := inside.Host(node).Session.Bucket()
			return electionrecord.ParseFollower(natstest.Must(bucket.Get(ctx, bucketkey.JobFollower("a", "report")))(t))
		}

		follow(24 * time.Hour)
		time.Sleep(electionrecord.FollowerTTL + time.Minute)
		s.RestartAsAfterCrash()
		time.Sleep(time.Minute)
		if r, ok := readRecord(); !ok || r.Stopped {
			t.Fatalf("the record is %+v, want the crash to have brought back the earlier one", r)
		}
		if j := natstest.Must(status.Read(ctx, status.Config{Node: node}))(t).Jobs[0]; !j.NoHost {
			t.Errorf("NoHost is false with the hosts %v, want true", j.Hosts)
		}

		follow(12 * time.Hour)
		if r, _ := readRecord(); r.Changed {
			t.Errorf("the next record is %+v, want no change from a schedule that has expired", r)
		}
	})
}
