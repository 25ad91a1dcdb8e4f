package cli

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// tests/security has the rule itself. doctor connects to every address that this connection learns.
func TestPlainConnectionWithASecretLearnsNoAddresses(t *testing.T) {
	t.Parallel()
	ep := Endpoint{URL: natstest.Start(t).URL()}
	for name, tt := range map[string]struct {
		ep   Endpoint
		want bool
	}{
		"no login":   {ep, false},
		"a password": {ep.With(nats.UserInfo("u", "p")), true},
	} {
		nc := natstest.Must(tt.ep.Connect("test", time.Minute))(t)
		if got := nc.Opts.IgnoreDiscoveredServers; got != tt.want {
			t.Errorf("%s: the connection ignores advertised addresses: %t, want %t", name, got, tt.want)
		}
		nc.Close()
	}
}
