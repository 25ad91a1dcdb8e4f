package embedded_test

import (
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/embedded"
)

// Each of these servers is refused before it listens.
func TestUnprotectedListenerNamesItsRemedy(t *testing.T) {
	const useInit = "set Credentials to the server.json that Init"
	for _, tt := range []struct {
		what string
		cfg  embedded.Config
		want string
	}{
		{"clients", embedded.Config{Addr: ":0"}, useInit},
		{"leaf nodes", embedded.Config{Leafs: ":7422"}, useInit},
		{"a cluster", embedded.Config{Name: "a", Listen: ":6222", Routes: freeAddrs(t, 3)}, useInit},
		{"monitoring", embedded.Config{Options: func(o *server.Options) {
			o.HTTPHost, o.HTTPPort = "0.0.0.0", -1
		}}, "; give it a loopback address"},
	} {
		if got := startError(t, tt.what, tt.cfg, embedded.ErrUnprotected); !strings.Contains(got, tt.want) {
			t.Errorf("%s: the error is %q, want %q in it", tt.what, got, tt.want)
		}
	}
}
