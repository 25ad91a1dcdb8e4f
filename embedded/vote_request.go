package embedded

// nats-server has no supported way to start a Raft election. This file has all that we assume about
// its private protocol, which TestVoteRequestStartsAnElection and TestPostponeRequest pin.

import (
	"encoding/binary"

	"github.com/nats-io/nats-server/v2/server"
)

// voteSubject returns the subject, in the system account, on which a Raft group's replicas receive
// requests for votes.
func voteSubject(group string) string { return "$NRG.V." + group }

// voteRequest returns a request for votes in a term, from a candidate with an empty log.
//
// A replica in an earlier term forgets its leader. It refuses the vote, because its own log is
// longer, and therefore campaigns itself within 0.1 to 0.8 s. A replica that has reached the term
// already is not affected, so the request is idempotent.
//
// Raft's safety does not depend on when elections start: any outdated candidate has this effect. An
// empty replica may grant the vote, but no candidate receives the reply.
func voteRequest(term uint64, candidateID string) []byte {
	return encodeVoteRequest(term, 0, 0, candidateID)
}

// postponeRequest returns a vote request that postpones the campaigns of the replicas whose log is
// shorter than that of the follower g. The log of g must not be empty.
//
// The request is for g's current term, and states a log with one entry less. So only the shorter
// logs grant the vote, and a replica that has voted waits 4 to 9 s before it campaigns. These votes
// elect nobody: no candidate receives them, and g can campaign only in a later term.
func postponeRequest(g server.RaftzGroup) []byte {
	return encodeVoteRequest(g.Term, g.PTerm, g.PIndex-1, g.ID)
}

// encodeVoteRequest returns the request of a candidate whose last log entry has lastTerm and
// lastIndex.
func encodeVoteRequest(term, lastTerm, lastIndex uint64, candidateID string) []byte {
	request := binary.LittleEndian.AppendUint64(nil, term)
	request = binary.LittleEndian.AppendUint64(request, lastTerm)
	request = binary.LittleEndian.AppendUint64(request, lastIndex)
	return append(request, candidateID...)
}
