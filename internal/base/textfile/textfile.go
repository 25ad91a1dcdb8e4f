// Package textfile reads small files that a person may have saved, in the encodings that editors
// use. It needs golang.org/x/text, so the core packages must not import it.
package textfile

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/natsfabric/natsfabric/internal/base/smallfile"
)

// Read is [smallfile.Read], but returns UTF-8 without a byte-order mark. Editors of Windows put
// such a mark before UTF-8, and PowerShell redirects output as UTF-16.
func Read(path string) ([]byte, error) {
	saved, err := smallfile.Read(path)
	if err != nil {
		return nil, err
	}
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), saved)
	return text, err
}

// KeyPair reads a certificate and its key.
func KeyPair(certPath, keyPath string) (tls.Certificate, error) {
	cert, err := Read(certPath)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := Read(keyPath)
	if err != nil {
		return tls.Certificate{}, err
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return pair, fmt.Errorf("certificate %s with key %s: %w", certPath, keyPath, err)
	}
	return pair, nil
}

// Authorities reads the certificates of the authorities that a connection trusts.
func Authorities(path string) (*x509.CertPool, error) {
	text, err := Read(path)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s holds no certificate", path)
	}
	return pool, nil
}
