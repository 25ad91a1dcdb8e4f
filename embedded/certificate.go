package embedded

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"slices"
	"sync"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/natsfabric/natsfabric/internal/base/smallfile"
	"github.com/natsfabric/natsfabric/internal/base/textfile"
)

// A certificateReloader serves the certificate in a pair of files, and reads them again for every TLS
// handshake. Handshakes are rare, because NATS connections are long-lived, and so a renewal takes effect
// without a file watcher or a signal.
type certificateReloader struct {
	certFile, keyFile string
	log               *slog.Logger
	warnings          *slog.Logger
	dialsServers      bool // the certificate is also presented as a client's

	mu      sync.Mutex       // guards the fields below
	current *tls.Certificate // the last pair that could be loaded
	failing bool             // the last load failed, and that has been logged
}

// loadCertificate returns a reloader for CertFile and KeyFile, or nil if they are not set.
func (cfg Config) loadCertificate() (*certificateReloader, error) {
	if cfg.CertFile == "" && cfg.KeyFile == "" {
		return nil, nil
	}
	if cfg.CertFile == "" || cfg.KeyFile == "" {
		return nil, fmt.Errorf("%w: set both CertFile and KeyFile, or neither", ErrConfig)
	}
	r := &certificateReloader{
		certFile: cfg.CertFile, keyFile: cfg.KeyFile,
		log: cfg.logger(), warnings: cfg.warningLogger(), dialsServers: cfg.dialsServers(),
	}
	if err := r.reload(); err != nil {
		return nil, err
	}
	return r, nil
}

// reload reads the files. If they cannot be used, the current certificate stays in place.
func (r *certificateReloader) reload() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.reloadLocked()
}

func (r *certificateReloader) reloadLocked() error {
	if r.current != nil && smallfile.ReadsOnce(r.certFile, r.keyFile) {
		return nil
	}
	pair, err := textfile.KeyPair(r.certFile, r.keyFile)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrConfig, err)
	}
	losesClientUsage := r.current != nil && !lacksClientUsage(*r.current) && lacksClientUsage(pair)
	if r.dialsServers && losesClientUsage {
		return fmt.Errorf("%w: %s: %s", ErrConfig, r.certFile, noClientUsage)
	}

	if r.current != nil && !slices.EqualFunc(pair.Certificate, r.current.Certificate, bytes.Equal) {
		r.log.Info("loaded a renewed TLS certificate", "file", r.certFile)
	}
	r.current = &pair
	r.failing = false
	return nil
}

// forHandshake returns the newest usable certificate. It never fails, because the two files do not match
// for a moment during a renewal, and connections must still be accepted then.
func (r *certificateReloader) forHandshake() *tls.Certificate {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.reloadLocked(); err != nil && !r.failing {
		r.failing = true
		r.warnings.Warn("cannot reload the TLS certificate, so the previous one stays in use; check the files", "err", err)
	}
	return r.current
}

// configure returns a copy of base, which may be nil, that presents the reloader's certificate both to
// clients and to the servers that this server connects to.
func (r *certificateReloader) configure(base *tls.Config) *tls.Config {
	c := cloneTLS(base)
	c.Certificates = nil // crypto/tls would prefer these for clients that send no server name
	c.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return r.forHandshake(), nil }
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return r.forHandshake(), nil }
	return c
}

// cloneTLS returns a copy of c, or the default configuration if c is nil.
func cloneTLS(c *tls.Config) *tls.Config {
	if c == nil {
		return &tls.Config{MinVersion: tls.VersionTLS12}
	}
	return c.Clone()
}

const noClientUsage = "the TLS certificate lacks the usage clientAuth, so other servers refuse connections from this one; " +
	"get a certificate with serverAuth and clientAuth, or use the files of fabric-node server init"

func (cfg Config) dialsServers() bool { return len(cfg.Routes) > 1 || len(cfg.Hub) > 0 }

// warnIfNoClientUsage checks the certificates with which a starting server connects to others. It
// does not refuse them, because a member still joins if the others can connect to it.
func (cfg Config) warnIfNoClientUsage(o *server.Options, files *certificateReloader) {
	var presented []tls.Certificate
	switch {
	case o.Cluster.TLSConfig != nil && len(o.Cluster.TLSConfig.Certificates) > 0:
		presented = o.Cluster.TLSConfig.Certificates
	case cfg.dialsServers() && files != nil:
		presented = []tls.Certificate{*files.forHandshake()}
	case cfg.dialsServers() && cfg.TLS != nil:
		presented = cfg.TLS.Certificates
	}
	if slices.ContainsFunc(presented, lacksClientUsage) {
		cfg.warningLogger().Warn(noClientUsage)
	}
}

// lacksClientUsage reports whether a certificate is restricted to other uses than a TLS client's.
func lacksClientUsage(pair tls.Certificate) bool {
	if len(pair.Certificate) == 0 {
		return false
	}
	leaf, err := x509.ParseCertificate(pair.Certificate[0])
	if err != nil || len(leaf.ExtKeyUsage) == 0 {
		return false
	}
	return !slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageClientAuth) && !slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageAny)
}

// ReloadCertificate reads [Config.CertFile] and KeyFile now. The server also does that for every new
// connection, so this is only needed to check a renewal. If the files cannot be used, the error wraps
// [ErrConfig] and the server keeps its previous certificate. A cluster member or a leaf node cannot use
// a renewal that drops the usage clientAuth. Without those files, ReloadCertificate does nothing.
func (s *Server) ReloadCertificate() error {
	if s.certificate == nil {
		return nil
	}
	return s.certificate.reload()
}
