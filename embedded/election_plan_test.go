package embedded

import (
	"maps"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/embedded/internal/detector"
)

// A plannerPhase is a number of ticks with the same verdict and the same state of the replica.
type plannerPhase struct {
	ticks   int
	verdict detector.Verdict
	replica server.RaftzGroup
}

func TestElectionPlanner(t *testing.T) {
	var (
		healthy  = detector.Verdict{}
		aLost    = detector.Verdict{Missing: []string{"a"}, Lost: []string{"a"}}
		aMissing = detector.Verdict{Missing: []string{"a"}}
		returned = detector.Verdict{SelfLost: true}
	)
	// The last log entry is of term 5.
	replica := func(state server.RaftState, term uint64, leader, vote string) server.RaftzGroup {
		return server.RaftzGroup{
			State: state.String(), Term: term, Leader: leader, Vote: vote, PTerm: 5, PIndex: 10, Committed: 8,
			Peers: map[string]server.RaftzGroupPeer{"A": {Name: "a"}, "B": {Name: "b"}},
		}
	}
	// A winner has not committed yet, and has heard nothing from its voter for that long.
	winner := func(silence string) server.RaftzGroup {
		g := replica(server.Leader, 7, "self", "self")
		g.Peers["B"] = server.RaftzGroupPeer{Name: "b", LastSeen: silence}
		return g
	}
	var (
		ledByA     = replica(server.Follower, 5, "A", "")
		ledByB     = replica(server.Follower, 7, "B", "")
		leaderless = replica(server.Follower, 6, "", "")
		refused    = replica(server.Follower, 7, "", "")
		candidate  = replica(server.Candidate, 7, "", "self")
		voted      = replica(server.Follower, 7, "", "B")
		elected    = winner("5ms")
		waiting    = winner("105ms")
		serving    = waiting
		following  = ledByB
		paused     = leaderless
		empty      = ledByA
	)
	serving.LeaderSince = new(time.Now())
	following.PTerm = following.Term
	following.Committed = following.PIndex
	paused.Paused = true
	empty.PIndex = 0

	type steps = map[int]electionStep // by tick, counted from 1
	for _, tt := range []struct {
		name   string
		phases []plannerPhase
		want   steps
	}{
		{"the leader is lost", []plannerPhase{{1, aLost, ledByA}, {8, aLost, leaderless}, {60, aLost, ledByB}}, steps{1: stepStartElection, 2: stepPostponeOutdated}},
		{"this replica has refused a shorter log", []plannerPhase{{2, aLost, leaderless}, {8, aLost, refused}}, steps{1: stepPostponeOutdated, 3: stepPostponeOutdated}},
		{"this replica has voted", []plannerPhase{{8, aLost, voted}}, nil},
		{"this replica cannot campaign", []plannerPhase{{8, aLost, paused}}, nil},
		{"a follower is lost", []plannerPhase{{60, aLost, ledByB}}, nil},
		{"only this server misses the leader", []plannerPhase{{60, aMissing, ledByA}}, nil},
		{"an empty replica", []plannerPhase{{60, aLost, empty}}, nil},
		{"an ordinary election", []plannerPhase{{60, healthy, leaderless}}, nil},
		{
			"nobody campaigns, and the lost server is back",
			[]plannerPhase{{1, aLost, ledByA}, {400, healthy, leaderless}},
			steps{1: stepStartElection, 2: stepPostponeOutdated, 11: stepRetryElection, 20: stepRetryElection, 38: stepRetryElection, 74: stepRetryElection, 146: stepRetryElection},
		},
		{
			"a peer returns after a long cut, and deposes the leader 6 s later",
			[]plannerPhase{{1, detector.Verdict{PeerReturned: true}, serving}, {59, healthy, serving}, {10, healthy, refused}},
			steps{61: stepPostponeOutdated, 70: stepRetryElection},
		},
		{
			"a split vote, and then a slow election",
			[]plannerPhase{{4, aLost, candidate}, {1, aLost, replica(server.Follower, 8, "", "")}, {6, aLost, replica(server.Candidate, 9, "", "self")}},
			steps{4: stepRetryElection, 5: stepPostponeOutdated},
		},
		{"elected with a longer log", []plannerPhase{{1, aLost, elected}, {10, aLost, waiting}}, steps{2: stepTransfer}},
		{"elected, and the voter copies for long", []plannerPhase{{6, aLost, elected}, {4, aLost, waiting}}, steps{7: stepTransfer}},
		{"elected over a slow link", []plannerPhase{{2, aLost, candidate}, {1, aLost, winner("290ms")}, {10, aLost, serving}}, nil},
		{"the same with a longer log", []plannerPhase{{2, aLost, candidate}, {1, aLost, winner("310ms")}}, steps{3: stepTransfer}},
		{"elected after a split vote", []plannerPhase{{3, aLost, candidate}, {1, aLost, voted}, {1, aLost, waiting}}, steps{5: stepTransfer}},
		{"the leadership is passed back", []plannerPhase{{1, aLost, waiting}, {2, aLost, ledByB}, {10, aLost, waiting}}, steps{1: stepTransfer}},
		{"elected again later", []plannerPhase{{1, aLost, waiting}, {2, aLost, following}, {10, aLost, waiting}}, steps{1: stepTransfer, 4: stepTransfer}},
		{"elected without a loss", []plannerPhase{{10, healthy, waiting}}, nil},
		{"back before anybody has campaigned", []plannerPhase{{1, returned, leaderless}, {30, healthy, refused}}, steps{1: stepRetryElection}},
		{"back after a campaign", []plannerPhase{{1, returned, refused}, {30, healthy, ledByB}}, nil},
		{"back, and elected with a longer log", []plannerPhase{{1, returned, refused}, {1, healthy, elected}, {10, healthy, waiting}}, steps{3: stepTransfer}},
		{"back, and elected with the same log", []plannerPhase{{1, returned, elected}, {10, healthy, serving}}, nil},
		{"back, but another server is missing", []plannerPhase{{1, returned, ledByB}, {10, aMissing, leaderless}}, nil},
		{"back for a long time", []plannerPhase{{1, returned, ledByB}, {20, healthy, ledByB}, {10, healthy, leaderless}}, nil},
	} {
		var planner electionPlanner
		got := steps{}
		for _, phase := range tt.phases {
			for range phase.ticks {
				if !planner.advance(phase.verdict) {
					continue
				}
				if step := planner.next("g", phase.replica); step != stepWait {
					got[planner.tick] = step
				}
			}
		}
		if !maps.Equal(got, tt.want) {
			t.Errorf("%s: steps by tick %v, want %v", tt.name, got, tt.want)
		}
	}
}
