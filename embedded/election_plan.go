package embedded

import (
	"slices"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/embedded/internal/detector"
)

// These times are in ticks of the detector.
const (
	// campaignTicks is longer than a replica waits after a vote request before it campaigns.
	campaignTicks = 9
	// splitVoteTicks is how long a candidate may wait for votes before the vote counts as split.
	splitVoteTicks = 3
	// afterLossTicks is how long elections are still retried when no peer is lost any more. A peer
	// has several routes, and after a network cut they recover several seconds apart.
	afterLossTicks = 150
	// afterReturnTicks is how long a server that was lost helps to finish the elections.
	afterReturnTicks = 20
)

// An electionStep is what a server does next for one Raft group.
type electionStep int

const (
	stepWait electionStep = iota
	// stepStartElection sends a vote request, because the leader is lost.
	stepStartElection
	// stepRetryElection sends another one, because the election has not produced a leader.
	stepRetryElection
	// stepPostponeOutdated keeps the replicas with a shorter log than this one from campaigning.
	stepPostponeOutdated
	// stepTransfer passes this server's new leadership on to a follower.
	stepTransfer
)

// An electionPlanner decides, without I/O, which Raft groups need help with an election.
type electionPlanner struct {
	tick        int
	verdict     detector.Verdict
	lossUntil   int // the first tick at which the loss of a peer no longer matters
	returnUntil int // the same for the loss of this server
	groups      map[string]*groupProgress
}

// A groupProgress is what the planner remembers about the election of one group.
type groupProgress struct {
	term       uint64
	termSeenAt int // the tick at which the group was first seen in that term without a leader
	retries    int // since the group last had a leader

	candidateTicks int  // for how many ticks this server has waited for votes in its last campaign
	transferred    bool // stepTransfer was returned, and the group has committed nothing since
}

// advance starts the next tick. It reports whether the caller must call next for every group.
func (p *electionPlanner) advance(v detector.Verdict) bool {
	p.tick++
	p.verdict = v

	// A peer that was cut off has kept campaigning. nats-server has no pre-vote, so the peer's
	// higher terms depose healthy leaders when it returns, and those elections need help too.
	if len(v.Lost) > 0 || v.PeerReturned {
		p.lossUntil = p.tick + afterLossTicks
	}
	if v.SelfLost {
		p.returnUntil = p.tick + afterReturnTicks
	}

	if p.tick >= max(p.lossUntil, p.returnUntil) {
		p.groups = nil
		return false
	}
	if p.groups == nil {
		p.groups = map[string]*groupProgress{}
	}
	return true
}

// next returns the step for a group, given the state of this server's replica.
func (p *electionPlanner) next(name string, g server.RaftzGroup) electionStep {
	if g.PIndex == 0 { // the group is being created, or this replica has yet to copy it
		return stepWait
	}
	progress := p.groups[name]
	if progress == nil {
		progress = &groupProgress{}
		p.groups[name] = progress
	}

	if step := progress.nextAsWinner(g); step != stepWait {
		return step
	}
	hasReturned := p.tick < p.returnUntil && len(p.verdict.Missing) == 0
	if hasReturned && nobodyCampaigned(g) {
		return stepRetryElection
	}
	if p.tick < p.lossUntil {
		return progress.nextAfterLoss(g, p.tick, p.verdict.Lost)
	}
	return stepWait
}

// nextAfterLoss returns the step of a server that has seen a peer lost or return. It retries an
// election that fails, as after a split vote. Each retry doubles the timeout, so that an election
// on slow disks or links can finish.
func (s *groupProgress) nextAfterLoss(g server.RaftzGroup, tick int, lost []string) electionStep {
	if g.Leader != "" {
		s.term = 0
		s.retries = 0
		if slices.Contains(lost, g.Peers[g.Leader].Name) {
			return stepStartElection
		}
		return stepWait
	}

	// A candidate begins a new term, so the timeout counts from the start of its campaign.
	if g.Term != s.term {
		s.term = g.Term
		s.termSeenAt = tick

		// This replica would refuse a candidate with a shorter log, and restart its own timer. That
		// candidate would take the refusal for a split vote, and its retry would restart it again.
		willCampaign := g.State == server.Follower.String() && g.Vote == "" && !g.Paused && !g.Observer
		if willCampaign {
			return stepPostponeOutdated
		}
	}

	timeout := campaignTicks
	if g.State == server.Candidate.String() {
		timeout = splitVoteTicks
	}
	if tick-s.termSeenAt < timeout<<s.retries {
		return stepWait
	}
	s.retries++
	return stepRetryElection
}

// nobodyCampaigned reports whether a server that was lost has returned, as after a stall, before
// any replica has campaigned. Its last messages as the leader have then reset the other replicas'
// timers to 4 to 9 s, so it must retry the election. Now that it has stepped down, no more such
// messages can follow.
//
// The term after that of its last log entry is the one of the first vote request, so the retry has
// no effect if a replica has campaigned since.
func nobodyCampaigned(g server.RaftzGroup) bool {
	return g.Leader == "" && g.Vote == "" && g.Term == g.PTerm+1 && !g.CatchingUp
}

// nextAsWinner returns stepTransfer if this server has won with log entries that its voters lacked.
// They copy those at once, but nats-server commits them only at its next heartbeat, a second later.
// A follower that takes over need not wait for that. nats-server chooses one that has replied since
// the campaign began, so it does not choose the lost server.
//
// A transfer would delay an election that is only slow. So the followers must have stopped copying,
// and must have been silent for longer than their votes took. Each server transfers only once.
func (s *groupProgress) nextAsWinner(g server.RaftzGroup) electionStep {
	if g.State == server.Candidate.String() {
		s.candidateTicks++
		return stepWait
	}
	if g.State != server.Leader.String() {
		s.candidateTicks = 0
	}
	electionIsOver := g.LeaderSince != nil || g.PTerm == g.Term && g.Committed == g.PIndex
	if electionIsOver {
		s.transferred = false
		return stepWait
	}

	waitsForCommit := g.State == server.Leader.String() && g.Committed < g.PIndex
	replyTime := time.Duration(1+s.candidateTicks) * detector.TickInterval
	if !waitsForCommit || s.transferred || anyFollowerReplied(g, replyTime) {
		return stepWait
	}
	s.transferred = true
	return stepTransfer
}

// anyFollowerReplied reports whether the leader g has heard from a follower within that time.
func anyFollowerReplied(g server.RaftzGroup, within time.Duration) bool {
	for _, peer := range g.Peers {
		silence, err := time.ParseDuration(peer.LastSeen) // empty if it has not replied at all
		if err == nil && silence < within {
			return true
		}
	}
	return false
}
