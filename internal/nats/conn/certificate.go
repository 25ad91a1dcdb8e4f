package conn

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/nats-io/nats.go"
)

// IsTLSAlert reports whether the server has ended a TLS handshake, as it does when it rejects this
// process's certificate. Package tls has no type for that.
func IsTLSAlert(err error) bool {
	e, ok := errors.AsType[*net.OpError](err)
	return ok && e.Op == "remote error"
}

// isCertificateFailure reports whether an attempt failed because the server's certificate is not
// valid, or because the server ended the handshake. Such a failure is explained like a refusal, but
// retried like an outage: a renewal may end it at any moment, and other servers may be unaffected.
func isCertificateFailure(err error) bool {
	_, invalid := errors.AsType[x509.CertificateInvalidError](err)
	return invalid || IsTLSAlert(err)
}

// ClientCertificate returns the certificate that the next connection with o would present. It
// returns nil if there is none, if it cannot be read, or if the caller's own callback chooses it.
func ClientCertificate(o *nats.Options) *x509.Certificate {
	var pair tls.Certificate
	switch {
	case o.TLSConfig != nil && o.TLSConfig.GetClientCertificate != nil:
	case o.TLSCertCB != nil:
		pair, _ = o.TLSCertCB() // the next attempt reports the error
	case o.TLSConfig != nil && len(o.TLSConfig.Certificates) > 0:
		pair = o.TLSConfig.Certificates[0]
	}
	if len(pair.Certificate) == 0 {
		return nil
	}

	leaf, err := x509.ParseCertificate(pair.Certificate[0])
	if err != nil {
		return nil
	}
	return leaf
}

// explainCertificateFailure says whose certificate has caused err, and why. Unlike the errors of
// package x509, the text lacks the current time, so that it stays the same from attempt to attempt.
func explainCertificateFailure(err error, o *nats.Options) error {
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok {
		if invalid.Reason == x509.Expired {
			return validityError("the server's certificate", invalid.Cert)
		}
		return fmt.Errorf("the server's certificate is invalid: %w", invalid)
	}

	own, now := ClientCertificate(o), time.Now()
	if own != nil && (now.After(own.NotAfter) || now.Before(own.NotBefore)) {
		return validityError("the client certificate", own)
	}
	return fmt.Errorf("the server has refused the TLS handshake, and its log says why: %w", err)
}

// validityError describes a certificate that is not valid at this time.
func validityError(whose string, cert *x509.Certificate) error {
	if time.Now().Before(cert.NotBefore) {
		return fmt.Errorf("%s (%s) is not valid before %s", whose, cert.Subject, cert.NotBefore.UTC().Format(time.RFC3339))
	}
	return fmt.Errorf("%s (%s) expired at %s", whose, cert.Subject, cert.NotAfter.UTC().Format(time.RFC3339))
}
