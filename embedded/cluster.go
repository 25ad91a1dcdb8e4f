package embedded

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

const (
	defaultCluster = "fabric"
	defaultDomain  = "hub"
	clusterUser    = "cluster"

	// A member that shuts down gives the other members lameDuckGrace to notice. Then it closes its clients'
	// connections one by one, within lameDuckDuration.
	lameDuckGrace    = 200 * time.Millisecond
	lameDuckDuration = time.Second

	leafReconnect = 250 * time.Millisecond
)

// domain returns the JetStream domain, or "" if none is needed.
func (cfg Config) domain() string {
	if cfg.Leafs == "" && len(cfg.Hub) == 0 {
		return ""
	}
	return cmp.Or(cfg.Domain, defaultDomain)
}

// setClusterOptions sets the options of a member of a cluster.
func (cfg Config) setClusterOptions(o *server.Options) error {
	switch n := len(cfg.Routes); {
	case n == 0 && cfg.Listen == "":
		return nil
	case n == 0:
		return fmt.Errorf("%w: Listen needs Routes: the Listen addresses of all members, this one included", ErrConfig)
	case n == 1:
		return nil // a standalone server: see checkRoutes
	case len(cfg.Hub) > 0:
		return fmt.Errorf("%w: Routes make a full member, Hub makes a leaf node: choose one", ErrConfig)
	case n != 3 && n != 5:
		return fmt.Errorf("%w: %d routes: a cluster has 1, 3 or 5 full members, and every other server is a leaf node", ErrConfig, n)
	case cfg.Listen == "":
		return errNoListen
	}
	host, port, err := parseListenAddr("Listen", cfg.Listen)
	if err != nil {
		return err
	}
	if port == server.RANDOM_PORT {
		return fmt.Errorf("%w: Listen %q: the others must know the port", ErrConfig, cfg.Listen)
	}
	sorted := slices.Sorted(slices.Values(cfg.Routes))
	if len(slices.Compact(sorted)) != len(cfg.Routes) {
		return fmt.Errorf("%w: an address occurs twice in Routes", ErrConfig)
	}
	o.Cluster = server.ClusterOpts{Name: cmp.Or(cfg.Cluster, defaultCluster), Host: host, Port: port}
	if cfg.TLS != nil {
		o.Cluster.TLSConfig = serverToServerTLS(cfg.TLS)
		o.Cluster.TLSTimeout = authTimeout.Seconds()
	}
	o.Routes, err = remoteURLs("nats-route", cfg.Routes)
	return err
}

// setLeafOptions sets the options of leaf nodes, and of the servers that leaf nodes connect to.
func (cfg Config) setLeafOptions(o *server.Options) error {
	o.JetStreamDomain = cfg.domain()
	if cfg.Leafs != "" {
		if len(cfg.Hub) > 0 {
			return fmt.Errorf("%w: a leaf node of a Hub cannot accept Leafs itself", ErrConfig)
		}
		host, port, err := parseListenAddr("Leafs", cfg.Leafs)
		if err != nil {
			return err
		}
		o.LeafNode.Host, o.LeafNode.Port = host, port
		if cfg.TLS != nil {
			o.LeafNode.TLSConfig = serverToServerTLS(cfg.TLS)
			o.LeafNode.TLSTimeout = authTimeout.Seconds()
		}
	}
	if len(cfg.Hub) == 0 {
		return nil
	}
	o.JetStream, o.JetStreamDomain = false, ""
	o.LeafNode.ReconnectInterval = leafReconnect
	urls, err := remoteURLs("nats-leaf", cfg.Hub)
	if err != nil {
		return err
	}
	hub := &server.RemoteLeafOpts{URLs: urls}
	if cfg.TLS != nil {
		hub.TLS, hub.TLSConfig, hub.TLSTimeout = true, serverToServerTLS(cfg.TLS), authTimeout.Seconds()
	}
	o.LeafNode.Remotes = []*server.RemoteLeafOpts{hub}
	return nil
}

// trimAll returns addrs without the spaces that remain when a list such as "a:1, b:1" is split.
func trimAll(addrs []string) []string {
	var trimmed []string
	for _, addr := range addrs {
		trimmed = append(trimmed, strings.TrimSpace(addr))
	}
	return trimmed
}

func remoteURLs(scheme string, addrs []string) ([]*url.URL, error) {
	var urls []*url.URL
	for _, addr := range addrs {
		u, err := remoteURL(scheme, addr)
		if err != nil {
			return nil, err
		}
		urls = append(urls, u)
	}
	return urls, nil
}

// remoteURL returns the URL of another server at HOST:PORT.
func remoteURL(scheme, addr string) (*url.URL, error) {
	if strings.Contains(addr, "@") { // not quoted, because it may have a password
		return nil, fmt.Errorf("%w: an address has a user; write only HOST:PORT", ErrConfig)
	}
	host, port, err := parseListenAddr("address", addr)
	switch {
	case err != nil:
		return nil, err
	case port == server.RANDOM_PORT:
		return nil, fmt.Errorf("%w: address %q has no port", ErrConfig, addr)
	case !isHost(host):
		return nil, fmt.Errorf("%w: address %q: %q is neither a host name nor an IP address", ErrConfig, addr, host)
	}
	return &url.URL{Scheme: scheme, Host: addr}, nil
}

func isHost(host string) bool {
	const nameCharacters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_."
	_, err := netip.ParseAddr(host)
	return err == nil || strings.Trim(host, nameCharacters) == ""
}

// serverToServerTLS returns the TLS configuration for routes and leaf connections, on which both sides must
// present a certificate.
func serverToServerTLS(c *tls.Config) *tls.Config {
	c = c.Clone()
	c.ClientAuth = tls.RequireAndVerifyClientCert
	either := func(a, b *x509.CertPool) *x509.CertPool {
		if a == nil {
			return b
		}
		return a
	}
	c.ClientCAs, c.RootCAs = either(c.ClientCAs, c.RootCAs), either(c.RootCAs, c.ClientCAs)
	return c
}
