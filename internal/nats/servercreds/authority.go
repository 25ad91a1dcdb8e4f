package servercreds

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net"
	"slices"
	"strings"
	"time"
)

// validYears is the lifetime of an authority and of its certificates. A shorter one would protect
// nothing, because every server holds the key that signs them.
const validYears = 100

// HasAuthority reports whether the file has a certificate authority. f may be nil.
func (f *File) HasAuthority() bool { return f != nil && (f.CA != "" || f.CAKey != "") }

// AddAuthority generates a certificate authority for servers that clients reach at addrs.
func (f *File) AddAuthority(addrs []string) error {
	template := &x509.Certificate{
		NotBefore:             time.Unix(0, 0), // a machine may start before its clock is set
		NotAfter:              time.Now().AddDate(validYears, 0, 0),
		KeyUsage:              x509.KeyUsageCertSign,
		BasicConstraintsValid: true,
		IsCA:                  true,
		MaxPathLenZero:        true,
	}
	template.Subject.CommonName = "natsfabric authority " + rand.Text()
	cert, key, err := generateCertificate(template, nil)
	if err != nil {
		return err
	}

	f.CA = string(cert)
	f.CAKey = string(key)
	f.Addrs = addrs
	return nil
}

// Issue returns a new server certificate followed by its key, as PEM. The certificate is valid for
// this machine's addresses, and for the host of each HOST:PORT in f.Addrs and addrs. It names the
// other servers too, because NATS verifies a discovered address under the name of a known server.
func (f *File) Issue(addrs []string) ([]byte, error) {
	authority, err := tls.X509KeyPair([]byte(f.CA), []byte(f.CAKey))
	if err != nil {
		return nil, errors.New("ca_key is not the key of the first certificate in ca; copy the file from another server")
	}
	if authority.Leaf, err = x509.ParseCertificate(authority.Certificate[0]); err != nil {
		return nil, err
	}

	template := &x509.Certificate{
		NotBefore:   authority.Leaf.NotBefore,
		NotAfter:    authority.Leaf.NotAfter,
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	template.Subject.CommonName = "natsfabric server"
	for _, host := range certificateHosts(slices.Concat(f.Addrs, addrs)) {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}

	cert, key, err := generateCertificate(template, &authority)
	return append(cert, key...), err
}

// certificateHosts returns the hosts of addrs and the addresses of this machine, each once.
func certificateHosts(addrs []string) []string {
	hosts := []string{"localhost", "127.0.0.1", "::1"}
	for _, addr := range addrs {
		if host, _, err := net.SplitHostPort(addr); err == nil && host != "" {
			hosts = append(hosts, strings.TrimSuffix(host, "."))
		}
	}

	own, _ := net.InterfaceAddrs() // if they cannot be listed, the server advertises none either
	for _, addr := range own {
		if network, ok := addr.(*net.IPNet); ok {
			hosts = append(hosts, network.IP.String())
		}
	}

	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// generateCertificate returns a certificate and its new key, as PEM. Without an issuer, the
// certificate is self-signed.
func generateCertificate(template *x509.Certificate, issuer *tls.Certificate) (cert, key []byte, err error) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	if issuer == nil {
		issuer = &tls.Certificate{Leaf: template, PrivateKey: private}
	}

	certDER, err := x509.CreateCertificate(rand.Reader, template, issuer.Leaf, private.Public(), issuer.PrivateKey)
	if err != nil {
		return nil, nil, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		return nil, nil, err
	}

	cert = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER})
	key = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
	return cert, key, nil
}
