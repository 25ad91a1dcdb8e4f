package consume

import (
	"errors"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// The stream connection has no reconnect buffer, so nats.go reports every request during an outage as an overflow.
func TestRequestWhileDisconnected(t *testing.T) {
	t.Parallel()
	s := natstest.Start(t)
	nc := s.Connect(nats.ReconnectBufSize(-1), nats.MaxReconnects(-1))
	input := streamClient{js: natstest.JetStream(t, nc), name: "ORDERS"}
	s.Stop()
	natstest.Eventually(t, "the disconnect", nc.IsReconnecting)
	if _, err := input.info(t.Context()); !errors.Is(err, errDisconnected) || strings.Contains(err.Error(), "buffer") {
		t.Errorf("got %v, want an error that says that the connection is lost", err)
	}
}
