package embedded

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

// IsUp reports whether a member of the cluster is up, as far as s knows.
func IsUp(s *Server, name string) bool {
	info, err := s.current().srv.Jsz(nil)
	if err != nil || info.Meta == nil {
		return true // unknown, so assume that it is up
	}
	return slices.ContainsFunc(info.Meta.Replicas, func(p *server.PeerInfo) bool { return p.Name == name && !p.Offline })
}

// PeerIDs returns the Raft ID that nats-server has given s, and the one that this package derives.
func PeerIDs(s *Server) (actual, derived string) { return s.current().srv.Node(), peerID(s.Name()) }

// ReadPeerList returns the IDs of the voters of the Raft group that is stored in dir.
var ReadPeerList = readPeerList

// The subjects and the format that early elections use.
var (
	VoteSubject        = voteSubject
	VoteRequest        = voteRequest
	PostponeRequest    = postponeRequest
	CheckServerVersion = checkServerVersion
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

// RunPeerMonitor runs a monitor on s with the caller's ticks, until ctx ends.
func RunPeerMonitor(ctx context.Context, s *Server, ticks <-chan time.Time) {
	s.newPeerMonitor(s.current()).run(ctx, ticks)
}

// Metadata returns what s says about itself.
func Metadata(s *Server) map[string]string {
	status, _ := s.current().srv.Varz(nil)
	return status.Metadata
}

// MonitoredGroups returns the Raft groups in which s would start early elections.
func MonitoredGroups(s *Server) map[string]server.RaftzGroup {
	return (&peerMonitor{srv: s.current().srv}).raftGroups()
}

// CountHeartbeatReceivers returns how many peers have subscribed to the heartbeats of s.
func CountHeartbeatReceivers(s *Server) (n int) {
	status, _ := s.current().srv.Routez(&server.RoutezOptions{Subscriptions: true})
	for _, route := range status.Routes {
		if slices.Contains(route.Subs, heartbeatSubject) {
			n++
		}
	}
	return n
}

// FailWithFullDisk leaves s as a failed write does. Its disk has room, so s then restarts itself.
func FailWithFullDisk(s *Server) error {
	i := s.current()
	err := i.srv.ShutdownJetStream()
	i.log.Errorf("Critical write error: %v", errDiskFull)
	return err
}

// AwaitVoterCheck waits until s has compared its cluster's voters with its routes.
func AwaitVoterCheck(s *Server) { s.current().voters.wg.Wait() }

// StopAtOnce stops the nats-server of s without the seconds of lame duck mode.
func StopAtOnce(s *Server) { s.current().srv.Shutdown() }

// CountLoadedStreams returns how many streams s has open, whether or not its cluster lists them.
func CountLoadedStreams(s *Server) int {
	info, _ := s.current().srv.Jsz(nil)
	return info.Streams
}

// AccountOf returns the account of the client or leaf node that has this name, or "" if s has none.
func AccountOf(s *Server, name string) string {
	srv := s.current().srv
	clients, _ := srv.Connz(&server.ConnzOptions{Username: true})
	for _, c := range clients.Conns {
		if c.Name == name {
			return cmp.Or(c.Account, server.DEFAULT_GLOBAL_ACCOUNT) // Connz omits that one
		}
	}

	leafs, _ := srv.Leafz(nil)
	for _, l := range leafs.Leafs {
		if l.Name == name {
			return l.Account
		}
	}
	return ""
}

// StorageLimit returns the limit that the running nats-server has for its streams.
func StorageLimit(s *Server) int64 { return s.current().srv.JetStreamConfig().MaxStore }
