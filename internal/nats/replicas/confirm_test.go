package replicas

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

func TestReadConfirmed(t *testing.T) {
	type reports = []*jetstream.ClusterInfo
	var (
		healthy = leaderOf(justHeard, &jetstream.PeerInfo{Lag: 2, Active: time.Millisecond})
		unheard = leaderOf(justHeard, &jetstream.PeerInfo{Lag: 2})
		silent  = leaderOf(justHeard, &jetstream.PeerInfo{Lag: 2, Active: time.Minute})
		offline = leaderOf(justHeard, &jetstream.PeerInfo{Lag: 2, Offline: true})
		noReply = &jetstream.ClusterInfo{}

		noLeader = &jetstream.ClusterInfo{Replicas: []*jetstream.PeerInfo{neverHeard, neverHeard}}
		deposed  = &jetstream.ClusterInfo{Leader: "deposed", Replicas: healthy.Replicas}
	)
	for _, tt := range []struct {
		name       string
		reports    reports // one for each expected read
		wantAbsent int
	}{
		{name: "a standalone server", reports: reports{nil}},
		{name: "a follower lacks a write", reports: reports{healthy}},
		{name: "it replies during a report", reports: reports{unheard, healthy}},
		{name: "it replies during two reports", reports: reports{unheard, unheard, healthy}},
		{name: "the former leader has crashed", reports: reports{unheard, unheard, unheard}, wantAbsent: 1},
		{name: "a follower has crashed", reports: reports{silent}, wantAbsent: 1},
		{name: "its server is offline", reports: reports{offline}, wantAbsent: 1},
		{name: "the second read fails", reports: reports{unheard, noReply}, wantAbsent: 1},
		{name: "the unheard replica replies itself", reports: reports{unheard, noLeader}, wantAbsent: 1},
		{name: "a deposed leader replies", reports: reports{unheard, deposed}, wantAbsent: 1},
		{name: "no leader", reports: reports{noLeader}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			reads := 0
			info, err := ReadConfirmed(t.Context(), func(context.Context) (*jetstream.StreamInfo, error) {
				group := tt.reports[min(reads, len(tt.reports)-1)]
				reads++
				if group == noReply {
					return nil, context.DeadlineExceeded
				}
				return &jetstream.StreamInfo{Cluster: group}, nil
			})
			if err != nil {
				t.Fatal(err)
			}

			if got := len(OfStream(info).Absent); got != tt.wantAbsent {
				t.Errorf("%d replicas are absent, want %d", got, tt.wantAbsent)
			}
			if reads != len(tt.reports) {
				t.Errorf("%d reads, want %d", reads, len(tt.reports))
			}
		})
	}
}

func TestReadConfirmedReturnsTheFirstError(t *testing.T) {
	_, err := ReadConfirmed(t.Context(), func(context.Context) (*jetstream.StreamInfo, error) {
		return nil, jetstream.ErrStreamNotFound
	})
	if !errors.Is(err, jetstream.ErrStreamNotFound) {
		t.Errorf("ReadConfirmed = %v, want %v", err, jetstream.ErrStreamNotFound)
	}
}

func TestUnansweredConfirmationLeavesTheCallerItsTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		first := &jetstream.StreamInfo{Cluster: leaderOf(justHeard, &jetstream.PeerInfo{Lag: 2})}
		began := time.Now()

		got := Confirm(ctx, first, func(ctx context.Context) (*jetstream.StreamInfo, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})

		if got != first {
			t.Errorf("got the report %+v, want the first", got)
		}
		if took := time.Since(began); took != time.Second {
			t.Errorf("waited for %v, want 1s", took)
		}
	})
}
