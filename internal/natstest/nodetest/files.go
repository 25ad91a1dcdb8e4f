package nodetest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/natsfabric/natsfabric/internal/natstest"
)

// Write writes a file.
func Write(t *testing.T, path string, text []byte) {
	t.Helper()
	natstest.Check(t, os.WriteFile(path, text, 0o600))
}

// TempFile returns the path of a new file.
func TempFile(t *testing.T, name string, text []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	Write(t, path, text)
	return path
}

// WriteCertificates creates a CA and a certificate for names, or for loopback if there are none. It returns
// the paths of the files.
func WriteCertificates(t *testing.T, names ...string) (ca, cert, key string) {
	t.Helper()
	caKey := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "test"}, NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	root := must(x509.CreateCertificate(rand.Reader, template, template, &caKey.PublicKey, caKey))
	leafKey := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	of := &x509.Certificate{
		SerialNumber: big.NewInt(2), NotAfter: time.Now().Add(time.Hour), DNSNames: names,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	if len(names) == 0 {
		of.IPAddresses = []net.IP{net.IPv4(127, 0, 0, 1)}
	}
	leaf := must(x509.CreateCertificate(rand.Reader, of, template, &leafKey.PublicKey, caKey))
	save := func(name, kind string, der []byte) string {
		return TempFile(t, name, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	return save("ca.pem", "CERTIFICATE", root), save("cert.pem", "CERTIFICATE", leaf),
		save("key.pem", "EC PRIVATE KEY", must(x509.MarshalECPrivateKey(leafKey)))
}
