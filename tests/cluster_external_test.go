package tests

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

// An externalServer is a server that natsfabric did not configure, and the credentials for it.
type externalServer struct {
	url     string
	options []nats.Option
	context map[string]string // the same as a NATS context
}

// TestExternalServers checks, for each kind of authentication, that a member can join with credentials and
// not without, and that the fabric can be inspected with an equivalent NATS context.
func TestExternalServers(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	for name, start := range map[string]func(*testing.T) externalServer{
		"creds": withCreds, "nkey": withNkey, "user": withUser, "TLS": withTLS(false), "mutual TLS": withTLS(true),
	} {
		t.Run(name, func(t *testing.T) {
			s := start(t)
			n := nodetest.Join(t, s.url, "a", func(c *fabric.Config) { c.NATS = s.options })
			m := nodetest.Join(t, s.url, "b", func(c *fabric.Config) { c.NATS = s.options })
			nodetest.AwaitView(t, n, nodetest.HasMembers(2))
			nodetest.CheckMessaging(t, n, m)
			ctx := natstest.Within(t, 2*time.Second)
			if err := nodetest.TryJoin(ctx, nodetest.Config(s.url, "c")); !errors.Is(err, fabric.ErrConnect) {
				t.Errorf("Join without being let in: %v, want ErrConnect", err)
			}
			s.context["url"] = s.url
			path := nodetest.TempFile(t, "context.json", must(json.Marshal(s.context)))
			out := run(t, fabricNode(t), "members", "-k", "t", "--context", path, "-o", "ndjson")
			if !strings.Contains(out, `"pid":"a"`) || !strings.Contains(out, `"pid":"b"`) {
				t.Errorf("members --context printed %s, want a and b", out)
			}
		})
	}
}

func withUser(t *testing.T) externalServer {
	s := natstest.Start(t, func(o *server.Options) { o.Username, o.Password = "u", "p" })
	return externalServer{s.URL(), []nats.Option{nats.UserInfo("u", "p")}, map[string]string{"user": "u", "password": "p"}}
}

func withNkey(t *testing.T) externalServer {
	kp := must(nkeys.CreateUser())
	pub := must(kp.PublicKey())
	seed := nodetest.TempFile(t, "seed", must(kp.Seed()))
	s := natstest.Start(t, func(o *server.Options) { o.Nkeys = []*server.NkeyUser{{Nkey: pub}} })
	opt := natstest.Must(nats.NkeyOptionFromSeed(seed))(t)
	return externalServer{s.URL(), []nats.Option{opt}, map[string]string{"nkey": seed}}
}

// withCreds starts a server in operator mode with an account that has JetStream.
func withCreds(t *testing.T) externalServer {
	operator := must(nkeys.CreateOperator())
	account := must(nkeys.CreateAccount())
	system := must(nkeys.CreateAccount())
	user := must(nkeys.CreateUser())
	pub := func(kp nkeys.KeyPair) string { return must(kp.PublicKey()) }

	oc := jwt.NewOperatorClaims(pub(operator))
	oc.SystemAccount = pub(system)
	oc = must(jwt.DecodeOperatorClaims(must(oc.Encode(operator))))
	ac := jwt.NewAccountClaims(pub(account))
	ac.Limits.JetStreamLimits = jwt.JetStreamLimits{MemoryStorage: -1, DiskStorage: -1, Streams: -1, Consumer: -1}
	resolver := &server.MemAccResolver{}
	for claims, of := range map[jwt.Claims]nkeys.KeyPair{ac: account, jwt.NewAccountClaims(pub(system)): system} {
		natstest.Check(t, resolver.Store(pub(of), must(claims.Encode(operator))))
	}
	uc := jwt.NewUserClaims(pub(user))

	creds := nodetest.TempFile(t, "user.creds", must(jwt.FormatUserConfig(must(uc.Encode(account)), must(user.Seed()))))
	s := natstest.Start(t, func(o *server.Options) {
		o.TrustedOperators = []*jwt.OperatorClaims{oc}
		o.SystemAccount = pub(system)
		o.AccountResolver = resolver
	})
	return externalServer{s.URL(), []nats.Option{nats.UserCredentials(creds)}, map[string]string{"creds": creds}}
}

// withTLS starts a server whose certificate comes from a private CA. If mutual is set, it requires client
// certificates.
func withTLS(mutual bool) func(t *testing.T) externalServer {
	return func(t *testing.T) externalServer {
		ca, cert, key := nodetest.WriteCertificates(t)
		pool := x509.NewCertPool()
		pool.AppendCertsFromPEM(must(os.ReadFile(ca)))
		s := natstest.Start(t, withCertificate(cert, key), func(o *server.Options) {
			o.TLSConfig.ClientCAs = pool
			if mutual {
				o.TLSVerify, o.TLSConfig.ClientAuth = true, tls.RequireAndVerifyClientCert
			}
		})
		st := externalServer{strings.Replace(s.URL(), "nats://", "tls://", 1), []nats.Option{nats.RootCAs(ca)}, map[string]string{"ca": ca}}
		if mutual {
			st.options = append(st.options, nats.ClientCert(cert, key))
			st.context["cert"], st.context["key"] = cert, key
		}
		return st
	}
}

// TestGateways has a member in each of two clusters that are joined by a gateway.
func TestGateways(t *testing.T) {
	natstest.Slow(t)
	t.Parallel()
	var ports []int
	for range 4 { // two of gateways, two of clusters
		ports = append(ports, natstest.Must(natstest.FreePort())(t))
	}
	names := []string{"east", "west"}
	var gateways []*server.RemoteGatewayOpts
	for i, name := range names {
		gateways = append(gateways, &server.RemoteGatewayOpts{
			Name: name, URLs: []*url.URL{{Scheme: "nats", Host: fmt.Sprintf("127.0.0.1:%d", ports[i])}},
		})
	}
	var urls []string
	for i, name := range names {
		s := natstest.Start(t, func(o *server.Options) {
			o.ServerName = name
			o.Cluster = server.ClusterOpts{Name: name, Host: "127.0.0.1", Port: ports[2+i]}
			o.Routes = server.RoutesFromStr(fmt.Sprintf("nats://127.0.0.1:%d", ports[2+i])) // itself
			o.Gateway = server.GatewayOpts{Name: name, Host: "127.0.0.1", Port: ports[i], Gateways: gateways}
		})
		urls = append(urls, s.URL())
	}
	one := func(c *fabric.Config) { c.Replicas = 1; c.Lease = clusterLease } // a cluster of one keeps one copy
	a := nodetest.Join(t, urls[0], "a", one)
	b := nodetest.Join(t, urls[1], "b", one)
	nodetest.AwaitView(t, a, nodetest.HasMembers(2))
	nodetest.AwaitView(t, b, nodetest.HasMembers(2))
	nodetest.CheckMessaging(t, a, b)
	nodetest.CheckMessaging(t, b, a)
}

// TestServerVersions runs real processes of the oldest supported servers, of one that
// is warned about, of one that is refused, and of the recommended one.
func TestServerVersions(t *testing.T) {
	natstest.Campaign(t)
	for version, want := range map[string]struct{ refused, warned bool }{
		"2.10.27": {refused: true}, "2.11.6": {warned: true}, "2.12.7": {warned: true}, "2.14.0": {warned: true}, "": {},
	} {
		t.Run("v"+version, func(t *testing.T) {
			c := natstest.StartSetup(t, 3, natstest.Setup{Versions: []string{version, version, version}})
			var log bytes.Buffer // slog's handlers write one record at a time
			cfg := fabric.Config{Cluster: "t", PID: "probe", URL: c.URL(), Lease: clusterLease, AllowOldServer: true, Logger: slog.New(slog.NewTextHandler(&log, nil))}
			err := nodetest.TryJoin(natstest.Within(t, nodetest.WaitTimeout), cfg)
			if got := errors.Is(err, fabric.ErrOldServer); got != want.refused || err != nil && !got {
				t.Fatalf("Join = %v, want ErrOldServer %v", err, want.refused)
			}
			if got := strings.Contains(log.String(), "the server is old"); got != want.warned {
				t.Errorf("warned: %v, want %v\n%s", got, want.warned, log.String())
			}
			if want.refused {
				return
			}
			cr := newClusterWorkload(t, c)
			victim := c.LeaderOf(nodetest.Bucket)
			c.Kill(victim)
			cr.checkPropagation(c, 0)
			c.Start(victim)
			c.WaitReady()
			cr.checkPropagation(c, 1)
			cr.finish()
		})
	}
}

// withCertificate makes a server require TLS.
func withCertificate(cert, key string) func(*server.Options) {
	return func(o *server.Options) {
		o.TLS, o.TLSTimeout = true, 5
		o.TLSConfig = &tls.Config{Certificates: []tls.Certificate{must(tls.LoadX509KeyPair(cert, key))}, MinVersion: tls.VersionTLS12}
	}
}

// An account may have three streams, all in one tier. The mailboxes get theirs, even if a process without one joins first.
func TestMailInTiers(t *testing.T) {
	natstest.Slow(t)
	for tier, servers := range map[string]int{"R1": 1, "R3": 3} {
		t.Run(tier, func(t *testing.T) {
			t.Parallel()
			url, user := natstest.Hosted(t, servers, jwt.JetStreamTieredLimits{tier: {DiskStorage: 1 << 30, Streams: 3, Consumer: -1}})
			login := func(c *fabric.Config) { c.Lease, c.NATS = clusterLease, []nats.Option{user} }
			a := nodetest.Join(t, url, "a", login)
			b := nodetest.Join(t, url, "b", login, func(c *fabric.Config) { c.Mailbox.On = true })
			nodetest.CheckMailDelivery(t, a, b)
		})
	}
}
