package embedded

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/url"
	"slices"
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
		return nil // the only route is its own, so this is a standalone server
	case len(cfg.Hub) > 0:
		return fmt.Errorf("%w: Routes make a full member, Hub makes a leaf node: choose one", ErrConfig)
	case n != 3 && n != 5:
		return fmt.Errorf("%w: %d routes: a cluster has 1, 3 or 5 full members, and every other server is a leaf node", ErrConfig, n)
	case cfg.Name == "":
		return fmt.Errorf("%w: a member of a cluster needs a permanent Name that no other server has", ErrConfig)
	case cfg.Listen == "":
		return fmt.Errorf("%w: a member of a cluster needs Listen, an address that is among its Routes", ErrConfig)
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
	for _, r := range cfg.Routes {
		u, err := remoteURL("nats-route", r)
		if err != nil {
			return err
		}
		o.Routes = append(o.Routes, u)
	}
	return nil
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
	hub := &server.RemoteLeafOpts{}
	for _, h := range cfg.Hub {
		u, err := remoteURL("nats-leaf", h)
		if err != nil {
			return err
		}
		hub.URLs = append(hub.URLs, u)
	}
	if cfg.TLS != nil {
		hub.TLS, hub.TLSConfig, hub.TLSTimeout = true, serverToServerTLS(cfg.TLS), authTimeout.Seconds()
	}
	o.LeafNode.Remotes = []*server.RemoteLeafOpts{hub}
	return nil
}

// remoteURL returns the URL of another server at HOST:PORT.
func remoteURL(scheme, addr string) (*url.URL, error) {
	if _, port, err := parseListenAddr("address", addr); err != nil {
		return nil, err
	} else if port == server.RANDOM_PORT {
		return nil, fmt.Errorf("%w: address %q has no port", ErrConfig, addr)
	}
	return &url.URL{Scheme: scheme, Host: addr}, nil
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
