package conn

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"log/slog"
	"math/big"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// A testAuthority issues certificates, which all have its own key.
type testAuthority struct {
	cert *x509.Certificate
	key  ed25519.PrivateKey
	pool *x509.CertPool
}

func newTestAuthority(t *testing.T) *testAuthority {
	public, key, err := ed25519.GenerateKey(rand.Reader)
	natstest.Check(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "ca"}, NotAfter: time.Now().AddDate(1, 0, 0),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	der := natstest.Must(x509.CreateCertificate(rand.Reader, template, template, public, key))(t)
	a := &testAuthority{cert: natstest.Must(x509.ParseCertificate(der))(t), key: key, pool: x509.NewCertPool()}
	a.pool.AddCert(a.cert)
	return a
}

// issue returns a certificate that is valid for a day, from the given time after now.
func (a *testAuthority) issue(t *testing.T, name string, from time.Duration) *tls.Certificate {
	template := &x509.Certificate{
		SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: name}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(from), NotAfter: time.Now().Add(from + 24*time.Hour),
	}
	der := natstest.Must(x509.CreateCertificate(rand.Reader, template, a.cert, a.key.Public(), a.key))(t)
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: a.key}
}

// A oneServerDialer reaches a server on port 1. All other addresses refuse.
type oneServerDialer struct{ link *natstest.Link }

func (d oneServerDialer) Dial(_, address string) (net.Conn, error) {
	if address != "127.0.0.1:1" {
		return nil, syscall.ECONNREFUSED
	}
	return d.link.InProcessConn()
}

func TestReconnectNamesTheCertificate(t *testing.T) {
	natstest.Medium(t)
	const (
		expired  = -48 * time.Hour
		valid    = -time.Hour
		tooEarly = time.Hour
		one      = "tls://127.0.0.1:1"
	)
	for _, tt := range []struct {
		name, url      string
		server, client time.Duration // when each certificate becomes valid
		want           string
	}{
		{"the server's has expired", one, expired, valid, "the server's certificate (CN=nats) expired at"},
		{"the server's is too early", one, tooEarly, valid, "the server's certificate (CN=nats) is not valid before"},
		{"the client's has expired", one, valid, expired, "the client certificate (CN=app) expired at"},
		{"the client's is too early", one, valid, tooEarly, "the client certificate (CN=app) is not valid before"},
		{"another server is down", one + ",tls://127.0.0.1:2", valid, expired, "the client certificate (CN=app) expired at"},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			ca := newTestAuthority(t)
			var serverCert, clientCert atomic.Pointer[tls.Certificate]
			issue := func(server, client time.Duration) {
				serverCert.Store(ca.issue(t, "nats", server))
				clientCert.Store(ca.issue(t, "app", client))
			}
			issue(valid, valid)
			s.Tune(func(o *server.Options) {
				o.TLSConfig = &tls.Config{
					GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return serverCert.Load(), nil },
					ClientAuth:     tls.RequireAndVerifyClientCert, ClientCAs: ca.pool,
				}
			})
			s.Restart()

			var mu sync.Mutex
			var reasons []string
			link := s.Link()
			cfg := config(nats.SetCustomDialer(oneServerDialer{link}), nats.ClientTLSConfig(
				func() (tls.Certificate, error) { return *clientCert.Load(), nil },
				func() (*x509.CertPool, error) { return ca.pool, nil }))
			cfg.URL = tt.url
			cfg.Logger = natstest.OnLog(func(r slog.Record) {
				mu.Lock()
				defer mu.Unlock()
				r.Attrs(func(a slog.Attr) bool {
					if a.Key == "err" {
						reasons = append(reasons, a.Value.String())
					}
					return true
				})
			})
			cn := natstest.Must(Dial(t.Context(), cfg))(t)
			defer cn.Close()

			issue(tt.server, tt.client)
			link.Kill()
			time.Sleep(20 * time.Second)
			mu.Lock()
			if len(reasons) != 1 || !strings.Contains(reasons[0], tt.want) {
				t.Errorf("the logged reasons = %q, want one with %q", reasons, tt.want)
			}
			mu.Unlock()
			if err := Online(cn.NC); tt.url == one && (err == nil || !strings.Contains(err.Error(), "certificate")) {
				t.Errorf("Online = %v, want an error about the certificate", err)
			}

			issue(valid, valid)
			time.Sleep(reconnectWait + nats.DefaultReconnectJitterTLS + time.Millisecond)
			if err := Online(cn.NC); err != nil {
				t.Errorf("Online after a renewal and the usual delay = %v, want nil", err)
			}
		})
	}
}
