package main

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// serverWithCertificate starts a TLS server whose certificate and CA remain valid for the given times. It returns the
// server's URL, and makes the commands of the test trust the CA.
func serverWithCertificate(t *testing.T, host string, serverLife, caLife time.Duration) string {
	t.Helper()
	public, key, err := ed25519.GenerateKey(rand.Reader)
	natstest.Check(t, err)
	now := time.Now()
	ca := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "ca"}, NotBefore: now.Add(-time.Hour), NotAfter: now.Add(caLife),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: "nats"}, NotBefore: now.Add(-time.Hour), NotAfter: now.Add(serverLife),
	}
	if ip := net.ParseIP(host); ip != nil {
		leaf.IPAddresses = []net.IP{ip}
	} else {
		leaf.DNSNames = []string{host}
	}
	sign := func(c *x509.Certificate) []byte {
		return natstest.Must(x509.CreateCertificate(rand.Reader, c, ca, public, key))(t)
	}
	caFile := filepath.Join(t.TempDir(), "ca.pem")
	natstest.Check(t, os.WriteFile(caFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: sign(ca)}), 0o600))
	t.Setenv("NATS_CA", caFile)
	config := &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{sign(leaf)}, PrivateKey: key}}}
	addr := natsServer(t, &server.Options{JetStream: true, TLSConfig: config, TLSTimeout: 10})
	return "tls://" + strings.Replace(addr, "127.0.0.1", host, 1)
}

func TestDoctorWarnsOfExpiringCertificate(t *testing.T) {
	const day = 24 * time.Hour
	for _, tt := range []struct {
		name       string
		server, ca time.Duration
		want       []string // parts of the warning
	}{
		{"valid for 15 days", 15 * day, 400 * day, nil},
		{"valid for 13 days", 13*day + 90*time.Minute, 400 * day, []string{"the certificate of tls://127.0.0.1:", "expires in 13d1h"}},
		{"the CA expires first", 90 * day, 2*day + 90*time.Minute, []string{"a CA certificate of", "expires in 2d1h"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			_, wrong := examine(t, "-s", serverWithCertificate(t, "127.0.0.1", tt.server, tt.ca))
			got, warned := wrong["certificate"]
			if _, connected := wrong["bucket"]; !connected || warned != (tt.want != nil) { // the server has no fabric yet
				t.Fatalf("found %v, want a warning with %q", wrong, tt.want)
			}
			if strings.Contains(got.Fix, "SIGHUP") {
				t.Errorf("the advice %q would kill a process that embeds its server", got.Fix)
			}
			for _, part := range tt.want {
				if !strings.Contains(got.Message, part) {
					t.Errorf("the warning is %q, want %q in it", got.Message, part)
				}
			}
		})
	}
}

func TestDoctorWarnsOfExpiringClientCertificate(t *testing.T) {
	natstest.Medium(t)
	const day = 24 * time.Hour
	url := serverWithCertificate(t, "127.0.0.1", 400*day, 400*day)
	public, key, err := ed25519.GenerateKey(rand.Reader)
	natstest.Check(t, err)
	encode := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	t.Setenv("NATS_KEY", tempFile(t, "key.pem", encode("PRIVATE KEY", natstest.Must(x509.MarshalPKCS8PrivateKey(key))(t))))

	for _, tt := range []struct {
		age, left time.Duration
		want      string
	}{
		{age: 75 * day, left: 15 * day},
		{age: 77 * day, left: 13*day + 90*time.Minute, want: "the client certificate (CN=app) expires in 13d1h"},
		{age: 15 * time.Hour, left: 9 * time.Hour},
		{age: 19 * time.Hour, left: 5 * time.Hour, want: "the client certificate (CN=app) expires in"},
		{age: 90 * day, left: -day, want: "the client certificate (CN=app) expired at"},
	} {
		cert := &x509.Certificate{
			SerialNumber: big.NewInt(3), Subject: pkix.Name{CommonName: "app"}, NotBefore: time.Now().Add(-tt.age), NotAfter: time.Now().Add(tt.left),
		}
		der := natstest.Must(x509.CreateCertificate(rand.Reader, cert, cert, public, key))(t)
		t.Setenv("NATS_CERT", tempFile(t, "cert.pem", encode("CERTIFICATE", der)))

		_, wrong := examine(t, "-s", url)
		if got := wrong["certificate"].Message; !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("after %v, with %v left: the warning = %q, want %q", tt.age, tt.left, got, tt.want)
		}
	}
}

// Each listed server has a certificate for its own host only.
func TestDoctorAcceptsACertificateForEachHost(t *testing.T) {
	byName := serverWithCertificate(t, "localhost", 1000*time.Hour, 1000*time.Hour)
	authorities := natstest.Must(os.ReadFile(os.Getenv("NATS_CA")))(t)
	byAddress := serverWithCertificate(t, "127.0.0.1", 1000*time.Hour, 1000*time.Hour)
	authorities = append(authorities, natstest.Must(os.ReadFile(os.Getenv("NATS_CA")))(t)...)
	t.Setenv("NATS_CA", tempFile(t, "ca.pem", string(authorities)))

	for range 8 { // doctor connects to a random server first
		_, wrong := examine(t, "-s", byName+","+byAddress)
		if _, connected := wrong["bucket"]; !connected || wrong["routes"].Message+wrong["certificate"].Message != "" {
			t.Fatalf("found %v, want nothing about the servers", wrong)
		}
	}
}
