package cli

import (
	"crypto/tls"
	"crypto/x509"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
)

// A server that is started here, while the fabric's is on another machine, makes a second fabric with second leaders.
// Nothing here connects.
func TestHintsToStartAServer(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	for server, here := range map[string]bool{
		"nats://127.0.0.1:1": true, "localhost:1": true, "nats://[::1]:1": true,
		"nats://u:secret@nats.example:1": false, "192.0.2.1:1": false, "nats://127.0.0.1:1, tls://b.example:1": false,
	} {
		a := &App{Opts: Options{Server: server, Cluster: "shop", Env: "production"}}
		for _, err := range []error{fabric.ErrConnect, fabric.ErrNoJetStream, fabric.ErrOldServer} {
			if hint := a.Hint(err); strings.Contains(hint, "fabric-node server") != here || strings.Contains(hint, "secret") || hint == "" {
				t.Errorf("%s, %v: the hint is %q", server, err, hint)
			}
		}
	}
}

// Starting another server does not help if the user's cluster is down, is at its connection limit, or has a bad certificate.
func TestHintsDoNotAdviseASecondServer(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	for _, c := range []struct {
		server string
		cause  error
		want   string
	}{
		{"127.0.0.1:1,127.0.0.1:2,127.0.0.1:3", nats.ErrNoServers, "start them again"},
		{"127.0.0.1:1", nats.ErrMaxConnectionsExceeded, "max_connections"},
		{"127.0.0.1:1", tls.RecordHeaderError{}, "remove tls_first"},
		{"127.0.0.1:1", x509.UnknownAuthorityError{}, "NATS_CA"},
		{"127.0.0.1:1", x509.HostnameError{Certificate: &x509.Certificate{}, Host: "a"}, "host name"},
		{"127.0.0.1:1", x509.CertificateInvalidError{Reason: x509.Expired}, "expired"},
	} {
		a := &App{Opts: Options{Server: c.server}}
		if hint := a.Hint(connectError(c.server, c.cause)); !strings.Contains(hint, c.want) || strings.Contains(hint, "fabric-node") {
			t.Errorf("%s, %v: got the hint %q, want one with %q", c.server, c.cause, hint, c.want)
		}
	}
}

// The metrics are served under the names by which Prometheus asks, and not under a name that a web site can have.
func TestHostsOfMetrics(t *testing.T) {
	s := &httpServer{hosts: []string{"Metrics.Example.com:443"}}
	for host, want := range map[string]bool{
		"10.1.2.3:8223": true, "[fd00::1]:8223": true, "localhost:8223": true, "web-1:8223": true, "": true,
		"web.shop.svc:8223": true, "web.shop.svc.cluster.local.": true, "metrics.example.com": true,
		"rebound.example.net": false, "127.0.0.1.example.net:8223": false, "svc.example.net": false,
	} {
		if got := s.allowsMetricsHost(host); got != want {
			t.Errorf("scrapes(%q) = %v, want %v", host, got, want)
		}
	}
}
