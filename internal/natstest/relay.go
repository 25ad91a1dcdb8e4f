package natstest

import (
	"strings"

	"github.com/nats-io/nats.go"
)

// RelayAPI forwards JetStream requests for the domain [RelayDomain] to the server. take sees each request
// first. If it returns true, the request is not forwarded, and take may reply to it.
func (s *Server) RelayAPI(take func(m *nats.Msg) (taken bool)) {
	s.t.Helper()
	nc := s.Connect(FastOptions()...)
	prefix := "$JS." + RelayDomain + ".API."
	sub, err := nc.Subscribe(prefix+">", func(m *nats.Msg) {
		if take(m) {
			return
		}
		subject := strings.TrimPrefix(m.Subject, prefix)
		if !strings.HasPrefix(subject, "$KV.") { // a write to a bucket of the domain
			subject = "$JS.API." + subject
		}
		_ = nc.PublishMsg(&nats.Msg{Subject: subject, Reply: m.Reply, Header: m.Header, Data: m.Data})
	})
	if err != nil {
		s.t.Fatalf("natstest: relay: %v", err)
	}
	s.t.Cleanup(func() { _ = sub.Unsubscribe() }) // fails if the server is gone
	if err := nc.Flush(); err != nil {            // the subscription must exist before the first request
		s.t.Fatalf("natstest: relay: %v", err)
	}
}

// RelayDomain is the JetStream domain of [Server.RelayAPI].
const RelayDomain = "desk"
