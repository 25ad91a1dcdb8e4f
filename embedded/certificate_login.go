package embedded

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"slices"

	"github.com/nats-io/nats-server/v2/server"
)

// checkCertificateLogins refuses each listener that counts as protected only because of client
// certificates, unless it asks for one itself, and from a named authority. That holds on loopback
// too, where other users of the machine can connect.
func checkCertificateLogins(o *server.Options) error {
	withoutCerts := listeners(withoutClientCerts(o))
	for i, l := range listeners(o) {
		reliesOnCerts := l.enabled && l.requiresAuth && !withoutCerts[i].requiresAuth
		if !reliesOnCerts {
			continue
		}

		// A server gets the system account, so a client must not pass for one.
		isForServers := l.name == "cluster" || l.name == "gateway"
		var flaw string
		switch {
		case !requiresClientCert(l.tls):
			flaw = "asks for no certificate; "
		case trustsSystemAuthorities(l.tls):
			flaw = "would accept every public certificate; set ClientCAs to a private authority, or "
		case isForServers && acceptsClients(l.tls, o):
			flaw = "would accept a client's certificate as that of a server; "
		default:
			continue
		}
		return fmt.Errorf("%w: the %s listener has no password, and %s%s", ErrUnprotected, l.name, flaw, loginAdvice(l.name))
	}
	return nil
}

// loginAdvice says how the named listener gets a password.
func loginAdvice(name string) string {
	switch name {
	case "client":
		return "require no certificates, so that clients need the password of Credentials"
	case "cluster":
		return "give all members the same Credentials"
	case "leaf node", "websocket leaf node":
		return "give LeafNode a login in Options"
	}
	return "give it a login of its own in Options"
}

// acceptsClients reports whether c trusts an authority with whose certificates clients connect.
func acceptsClients(c *tls.Config, o *server.Options) bool {
	ofClients := []*tls.Config{o.TLSConfig, o.Websocket.TLSConfig, o.MQTT.TLSConfig}
	return slices.ContainsFunc(ofClients, func(other *tls.Config) bool {
		return requiresClientCert(other) && sharesAuthority(c, other)
	})
}

// sharesAuthority compares the authorities by name, because a pool does not list its certificates.
func sharesAuthority(a, b *tls.Config) bool {
	if a.ClientCAs.Equal(b.ClientCAs) {
		return true
	}
	if a.ClientCAs == nil || b.ClientCAs == nil {
		return false
	}

	//nolint:staticcheck // Subjects is deprecated because it omits the system's authorities
	ofA, ofB := a.ClientCAs.Subjects(), b.ClientCAs.Subjects()
	return slices.ContainsFunc(ofA, func(name []byte) bool {
		return slices.ContainsFunc(ofB, func(other []byte) bool { return bytes.Equal(name, other) })
	})
}

// withoutClientCerts returns a copy of o with only the logins that would keep strangers out if no
// certificates were required.
func withoutClientCerts(o *server.Options) *server.Options {
	plain := o.Clone()
	plain.TLSConfig = nil
	plain.Websocket.TLSConfig = nil
	plain.MQTT.TLSConfig = nil
	plain.LeafNode.TLSConfig = nil
	plain.Cluster.TLSConfig = nil
	plain.Gateway.TLSConfig = nil
	if hasOnlySystemUsers(plain) { // nats-server then accepts anonymous clients
		plain.Users, plain.Nkeys = nil, nil
	}
	return plain
}

// trustsSystemAuthorities reports whether c accepts a client with any certificate of the system's
// authorities. A callback is assumed to restrict them.
func trustsSystemAuthorities(c *tls.Config) bool {
	hasCallback := c.VerifyPeerCertificate != nil || c.VerifyConnection != nil || c.GetConfigForClient != nil
	return c.ClientCAs == nil && !hasCallback
}
