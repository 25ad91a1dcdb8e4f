package natstest

import (
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"
)

// Intercept replies to each request on subject in place of the server, until stop is called. subject may
// end with a wildcard. If answer returns nil, the request gets no reply.
func (s *Server) Intercept(subject string, answer func(request []byte) []byte) (stop func()) {
	s.t.Helper()
	instead := "natstest.intercept." + nuid.Next() // so that another call does not get these requests
	s.mu.Lock()
	acc := s.srv.GlobalAccount()
	s.mu.Unlock()
	nc := s.Connect()
	for _, to := range []string{instead, instead + ".>"} {
		_, err := nc.Subscribe(to, func(m *nats.Msg) {
			if data := answer(m.Data); data != nil {
				m.Respond(data)
			}
		})
		if err != nil {
			s.t.Fatal(err)
		}
	}
	if err := nc.Flush(); err != nil {
		s.t.Fatal(err)
	}
	s.redirect(acc, subject, instead)
	return func() { acc.RemoveMapping(subject) }
}
