package embedded

import "github.com/nats-io/nats-server/v2/server"

// IsUp reports whether a member of the cluster is up, as far as s knows.
func IsUp(s *Server, name string) bool { return isUp(s.current().srv, name) }

// PeerIDs returns the Raft ID that nats-server has given s, and the one that this package derives.
func PeerIDs(s *Server) (actual, derived string) { return s.current().srv.Node(), peerID(s.Name()) }

// ReadPeerList returns the IDs of the voters of the Raft group that is stored in dir.
var ReadPeerList = readPeerList

// The subjects and the format that early elections use.
var (
	VoteSubject      = voteSubject
	VoteRequest      = voteRequest
	PostponeRequest  = postponeRequest
	KnowsVoteRequest = knowsVoteRequest
)

const ReportSubject = reportSubject

// RaftGroupOf returns the name of a stream's Raft group, and the state of its replica on s.
func RaftGroupOf(s *Server, stream string) (string, server.RaftzGroup) {
	m := &peerMonitor{srv: s.current().srv}
	for _, detail := range m.localStreams(server.JSzOptions{RaftGroups: true}) {
		if detail.Name == stream {
			return detail.RaftGroup, m.raftGroups()[detail.RaftGroup]
		}
	}
	return "", server.RaftzGroup{}
}
