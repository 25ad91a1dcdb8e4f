package natstest

import "github.com/nats-io/nats-server/v2/server"

// Reload is like [Server.Tune], but also changes the running server, as SIGHUP does.
func (s *Server) Reload(f func(*server.Options)) {
	s.t.Helper()
	s.Tune(f)
	Check(s.t, s.Running().ReloadOptions(s.opts.Clone()))
}

// Running returns the current nats-server, which a restart replaces.
func (s *Server) Running() *server.Server {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.srv
}
