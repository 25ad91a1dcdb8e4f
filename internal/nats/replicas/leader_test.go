package replicas

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/internal/nats/jsapi"
)

// The followers of a leader. The package tests/stalereads checks that servers report them this way.
var (
	heard      = &jetstream.PeerInfo{Active: 2 * time.Second}
	justHeard  = &jetstream.PeerInfo{Current: true}
	late       = &jetstream.PeerInfo{Active: 3 * time.Second, Current: true}
	lost       = &jetstream.PeerInfo{Active: MaxElectionTime}
	neverHeard = &jetstream.PeerInfo{}
	pending    = &jetstream.PeerInfo{Pending: true}
)

var leaderless = &jetstream.ClusterInfo{Replicas: []*jetstream.PeerInfo{heard, heard, heard}}

func leaderOf(followers ...*jetstream.PeerInfo) *jetstream.ClusterInfo {
	return &jetstream.ClusterInfo{Leader: "a", Replicas: followers}
}

func TestCheckLeader(t *testing.T) {
	for _, tt := range []struct {
		name  string
		group *jetstream.ClusterInfo
		want  error
	}{
		{"a standalone server", nil, nil},
		{"an empty group", &jetstream.ClusterInfo{}, nil},
		{"one replica", leaderOf(), nil},
		{"one of two is lost", leaderOf(lost), errNoLeader},
		{"one of three is lost", leaderOf(heard, lost), nil},
		{"a follower has replied at this instant", leaderOf(justHeard, lost), nil},
		{"both followers are current but late", leaderOf(late, late), errNoLeader},
		{"no follower has ever replied", leaderOf(neverHeard, neverHeard), errNoLeader},
		{"two of five are lost", leaderOf(heard, heard, lost, lost), nil},
		{"three of five are lost", leaderOf(heard, lost, lost, lost), errNoLeader},
		{"a move begins", leaderOf(heard, heard, pending, pending, pending), nil},
		{"a leader is cut off in a move", leaderOf(lost, lost, pending, pending, pending), errNoLeader},
		{"no leader", leaderless, errNoLeader},
	} {
		if got := CheckLeader(tt.group); got != tt.want {
			t.Errorf("%s: CheckLeader = %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestReadFromLeader(t *testing.T) {
	const (
		handover      = 500 * time.Millisecond
		maxRetryDelay = 250 * time.Millisecond
	)
	for _, tt := range []struct {
		name     string
		group    *jetstream.ClusterInfo
		lasts    time.Duration // until the group is healthy
		want     error
		wantWait time.Duration
	}{
		{"a handover", leaderless, handover, nil, handover},
		{"an election", leaderless, time.Hour, errNoLeader, handover},
		{"late followers", leaderOf(late, late), 5 * time.Second, nil, 5 * time.Second},
		{"a move before nats-server 2.15", leaderOf(heard, heard, neverHeard, neverHeard, neverHeard), time.Second, nil, time.Second},
		{"followers that never reply", leaderOf(neverHeard, neverHeard), time.Hour, errNoLeader, 6 * time.Second},
		{"followers that have begun an election", leaderOf(lost, lost), time.Hour, errNoLeader, handover},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			got := ReadFromLeader(t.Context(), handover, func() (*jetstream.ClusterInfo, error) {
				if time.Since(began) < tt.lasts {
					return tt.group, nil
				}
				return leaderOf(heard, heard), nil
			})

			if got != tt.want {
				t.Errorf("%s: ReadFromLeader = %v, want %v", tt.name, got, tt.want)
			}
			if waited := time.Since(began); waited < tt.wantWait || waited > tt.wantWait+maxRetryDelay {
				t.Errorf("%s: waited %v, want about %v", tt.name, waited, tt.wantWait)
			}
		})
	}
}

func TestReadFromLeaderRepeatsOnlyRejectedReplies(t *testing.T) {
	for _, want := range []error{nil, errors.New("denied")} {
		reads := 0
		got := ReadFromLeader(t.Context(), time.Second, func() (*jetstream.ClusterInfo, error) {
			reads++
			return leaderOf(heard, heard), want
		})

		if got != want {
			t.Errorf("ReadFromLeader = %v, want %v", got, want)
		}
		if reads != 1 {
			t.Errorf("got %d reads with the result %v, want 1", reads, want)
		}
	}
}

func TestReadFromLeaderExplainsADeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		err := ReadFromLeader(ctx, 0, func() (*jetstream.ClusterInfo, error) { return leaderOf(late, late), nil })
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("ReadFromLeader = %v, want the deadline", err)
		}
		if !jsapi.HasCode(err, jsapi.Unavailable) {
			t.Errorf("ReadFromLeader = %v, want it to name the missing majority", err)
		}
	})
}
