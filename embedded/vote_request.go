package embedded

// nats-server has no supported way to start a Raft election. This file has all that we assume about
// its private protocol, and TestVoteRequestStartsAnElection pins it.

import (
	"encoding/binary"
	"strings"
)

// testedServerMinor is the minor version of nats-server whose vote request the tests cover. A
// program may be built with a later one, whose format is unknown.
const testedServerMinor = "2.15"

// knowsVoteRequest reports whether voteRequest is right for that version of nats-server.
func knowsVoteRequest(version string) bool { return strings.HasPrefix(version, testedServerMinor+".") }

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
	request := binary.LittleEndian.AppendUint64(nil, term)
	request = binary.LittleEndian.AppendUint64(request, 0) // the term of the last log entry
	request = binary.LittleEndian.AppendUint64(request, 0) // its index
	return append(request, candidateID...)
}
