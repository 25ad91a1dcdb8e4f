package embedded_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

// certificateFiles are a certificate and its key on disk, and a pool that trusts every certificate that has been
// written there.
type certificateFiles struct {
	cert, key string
	trusted   *x509.CertPool
}

func newCertificateFiles(t *testing.T) *certificateFiles {
	dir := t.TempDir()
	return &certificateFiles{filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem"), x509.NewCertPool()}
}

// issue creates a self-signed certificate for 127.0.0.1, and returns a function that writes it to the files.
func (f *certificateFiles) issue(t *testing.T, name string, usages ...x509.ExtKeyUsage) (install func()) {
	t.Helper()
	public, private, err := ed25519.GenerateKey(rand.Reader)
	natstest.Check(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, ExtKeyUsage: usages,
	}
	cert := natstest.Must(x509.CreateCertificate(rand.Reader, template, template, public, private))(t)
	key := natstest.Must(x509.MarshalPKCS8PrivateKey(private))(t)
	f.trusted.AddCert(natstest.Must(x509.ParseCertificate(cert))(t))
	return func() {
		natstest.Check(t, os.WriteFile(f.key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600))
		natstest.Check(t, os.WriteFile(f.cert, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o600))
	}
}

// presented connects to the server and returns the name in its certificate.
func (f *certificateFiles) presented(t *testing.T, srv *embedded.Server) string {
	t.Helper()
	nc := natstest.Must(nats.Connect(srv.ClientURL(), nats.Secure(&tls.Config{RootCAs: f.trusted})))(t)
	defer nc.Close()
	return natstest.Must(nc.TLSConnectionState())(t).PeerCertificates[0].Subject.CommonName
}

func TestRenewedCertificate(t *testing.T) {
	files := newCertificateFiles(t)
	files.issue(t, "first")()
	srv := start(t, embedded.Config{CertFile: files.cert, KeyFile: files.key})
	if got := files.presented(t, srv); got != "first" {
		t.Errorf("the server presents %q, want first", got)
	}

	files.issue(t, "second")()
	if got := files.presented(t, srv); got != "second" {
		t.Errorf("after a renewal the server presents %q, want second", got)
	}

	natstest.Check(t, os.WriteFile(files.key, []byte("half of a renewal"), 0o600))
	if got := files.presented(t, srv); got != "second" {
		t.Errorf("with an unusable key file the server presents %q, want second", got)
	}
	if err := srv.ReloadCertificate(); !errors.Is(err, embedded.ErrConfig) {
		t.Errorf("ReloadCertificate with an unusable key file = %v, want ErrConfig", err)
	}
	startError(t, "an unusable key file", embedded.Config{CertFile: files.cert, KeyFile: files.key}, embedded.ErrConfig)
	startError(t, "no key file", embedded.Config{CertFile: files.cert}, embedded.ErrConfig)
}

// Between servers, the side that connects presents a certificate, too. The hub trusts only the renewed one.
func TestRenewedCertificateBetweenServers(t *testing.T) {
	hubFiles, leafFiles := newCertificateFiles(t), newCertificateFiles(t)
	hubFiles.issue(t, "hub")()
	leafFiles.issue(t, "expired")()
	leafFiles.trusted = x509.NewCertPool()
	renew := leafFiles.issue(t, "renewed")

	addr := freeAddrs(t, 1)[0]
	start(t, embedded.Config{
		Leafs: addr, Insecure: true, CertFile: hubFiles.cert, KeyFile: hubFiles.key, TLS: &tls.Config{ClientCAs: leafFiles.trusted},
	})
	leaf := start(t, embedded.Config{
		Hub: []string{addr}, Insecure: true, CertFile: leafFiles.cert, KeyFile: leafFiles.key, TLS: &tls.Config{RootCAs: hubFiles.trusted},
	})
	if err := leaf.AwaitCluster(natstest.Within(t, 500*time.Millisecond)); !errors.Is(err, embedded.ErrNotFormed) {
		t.Fatalf("AwaitCluster with a certificate that the hub does not trust = %v, want ErrNotFormed", err)
	}
	renew()
	awaitCluster(t, leaf)
}

func TestCertificateWithoutClientUsage(t *testing.T) {
	natstest.Gate(t)
	out := captureDefaultLog(t)
	files := newCertificateFiles(t)
	files.issue(t, "both", x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth)()
	cfg := memberConfigs(t)[0]
	cfg.CertFile, cfg.KeyFile = files.cert, files.key
	member := start(t, cfg)
	standalone := start(t, embedded.Config{CertFile: files.cert, KeyFile: files.key})

	files.issue(t, "server only", x509.ExtKeyUsageServerAuth)()
	natstest.Check(t, standalone.ReloadCertificate())
	if err := member.ReloadCertificate(); !errors.Is(err, embedded.ErrConfig) {
		t.Errorf("ReloadCertificate of a member = %v, want ErrConfig", err)
	}
	if got := files.presented(t, member); got != "both" {
		t.Errorf("the member presents %q, want its previous certificate", got)
	}
	shutdown(t, member)

	out.Reset()
	shutdown(t, start(t, cfg))
	if !strings.Contains(out.String(), "clientAuth") {
		t.Errorf("the next start logs %q, want a warning about clientAuth", out)
	}
}
