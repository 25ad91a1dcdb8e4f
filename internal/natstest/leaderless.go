package natstest

import (
	"strings"

	"github.com/nats-io/nats.go"
)

// Leaderless makes a stream behave as if it had no leader, until elect is called. Messages to its subjects
// and requests to its consumers find no responder, and API requests about it get no reply. Earlier requests
// still get theirs.
func (s *Server) Leaderless(stream string, subjects ...string) (elect func()) {
	s.t.Helper()
	const nobody, silent = "natstest.nobody", "natstest.silent"
	s.mu.Lock()
	acc := s.srv.GlobalAccount()
	s.mu.Unlock()
	nc := s.Connect()
	for _, subject := range []string{silent, silent + ".>"} {
		if _, err := nc.Subscribe(subject, func(*nats.Msg) {}); err != nil {
			s.t.Fatal(err)
		}
	}
	if err := nc.Flush(); err != nil {
		s.t.Fatal(err)
	}
	lost := append([]string{"$JS.ACK." + stream + ".>", "$JS.API.CONSUMER.MSG.NEXT." + stream + ".*"}, subjects...)
	asked := []string{
		"$JS.API.STREAM.INFO." + stream, "$JS.API.STREAM.CREATE." + stream, "$JS.API.CONSUMER.INFO." + stream + ".*",
		"$JS.API.CONSUMER.CREATE." + stream + ".>", "$JS.API.CONSUMER.NAMES." + stream,
	}
	for _, subject := range lost {
		s.redirect(acc, subject, nobody)
	}
	for _, subject := range asked {
		s.redirect(acc, subject, silent)
	}
	return func() {
		for _, subject := range append(lost, asked...) {
			acc.RemoveMapping(subject)
		}
	}
}

func (s *Server) redirect(acc interface{ AddMapping(src, dest string) error }, from, to string) {
	s.t.Helper()
	if strings.HasSuffix(from, ".>") {
		to += ".>"
	}
	if err := acc.AddMapping(from, to); err != nil {
		s.t.Fatalf("natstest: %s: %v", from, err)
	}
}
