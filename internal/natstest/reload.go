package natstest

import "github.com/nats-io/nats-server/v2/server"

// Reload is like [Server.Tune], but also changes the running server, as SIGHUP does.
func (s *Server) Reload(f func(*server.Options)) {
	s.t.Helper()
	s.Tune(f)

	s.mu.Lock()
	srv := s.srv
	s.mu.Unlock()
	Check(s.t, srv.ReloadOptions(s.opts.Clone()))
}
