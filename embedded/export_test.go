package embedded

// IsUp reports whether a member of the cluster is up, as far as s knows.
func IsUp(s *Server, name string) bool { return isUp(s.current().srv, name) }

// PeerIDs returns the Raft ID that nats-server has given s, and the one that this package derives.
func PeerIDs(s *Server) (actual, derived string) { return s.current().srv.Node(), peerID(s.Name()) }

// ReadPeerList returns the IDs of the voters of the Raft group that is stored in dir.
var ReadPeerList = readPeerList
