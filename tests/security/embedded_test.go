package security

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/nats/servercreds"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/natstest/nodetest"
)

func startEmbedded(t *testing.T, cfg embedded.Config) (*embedded.Server, error) {
	t.Helper()
	cfg.StoreDir = embedded.Temporary
	srv, err := embedded.Start(natstest.Within(t, nodetest.WaitTimeout), cfg)
	if err == nil {
		t.Cleanup(func() { srv.Shutdown(context.Background()) })
	}
	return srv, err
}

// An authority is a private one, with a certificate for 127.0.0.1 that servers and clients can use.
type authority struct {
	pem  []byte
	pool *x509.CertPool
	leaf tls.Certificate
}

func newAuthority(t *testing.T) authority {
	file := servercreds.New()
	natstest.Check(t, file.AddAuthority([]string{"127.0.0.1:4222"}))
	issued := natstest.Must(file.Issue(nil))(t)

	a := authority{pem: []byte(file.CA), pool: x509.NewCertPool(), leaf: natstest.Must(tls.X509KeyPair(issued, issued))(t)}
	a.pool.AppendCertsFromPEM(a.pem)
	return a
}

// tls returns a configuration that presents the certificate, and trusts the authority.
func (a authority) tls(auth tls.ClientAuthType) *tls.Config {
	return &tls.Config{Certificates: []tls.Certificate{a.leaf}, ClientAuth: auth, ClientCAs: a.pool, RootCAs: a.pool, ServerName: "127.0.0.1"}
}

// asMember makes cfg that of one member of three. The others never start.
func asMember(t *testing.T, cfg embedded.Config) embedded.Config {
	natstest.NeedsCluster(t)
	for range 3 {
		cfg.Routes = append(cfg.Routes, fmt.Sprint("127.0.0.1:", must(natstest.FreePort())))
	}
	cfg.Listen = cfg.Routes[0]
	cfg.Name = "a"
	cfg.NoEarlyElections = true
	return cfg
}

func withUsers(o *server.Options) { o.Users = []*server.User{{Username: "web", Password: "p"}} }

func withSystemUser(o *server.Options) {
	system := server.NewAccount("SYS")
	o.Accounts, o.SystemAccount = []*server.Account{system}, system.Name
	o.Users = []*server.User{{Username: "ops", Password: "p", Account: system}}
}

func TestStartRefusesListenersThatCertificatesDoNotProtect(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	ours, theirs := newAuthority(t), newAuthority(t)
	mutual, serverOnly := ours.tls(tls.RequireAndVerifyClientCert), ours.tls(tls.NoClientCert)
	public := &tls.Config{Certificates: mutual.Certificates}
	publicMutual := &tls.Config{Certificates: mutual.Certificates, ClientAuth: tls.RequireAndVerifyClientCert}
	both := theirs.tls(tls.RequireAndVerifyClientCert)
	both.ClientCAs = theirs.pool.Clone()
	both.ClientCAs.AppendCertsFromPEM(ours.pem)
	const anyPort = server.RANDOM_PORT

	// Monitoring beyond loopback names a port that is taken, so that it can never open.
	taken := natstest.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	t.Cleanup(func() { taken.Close() })

	for _, tt := range []struct {
		name          string
		tls           *tls.Config
		options       func(*server.Options)
		member, named bool
		want          string // in the error; empty if the server starts
	}{
		{name: "clients of a named authority", tls: mutual},
		{name: "clients of any authority", tls: publicMutual, want: "client listener has no password, and would accept every public"},
		{name: "clients of any authority, with Credentials", tls: publicMutual, named: true, want: "client listener"},
		{name: "clients of any authority, with users", tls: publicMutual, options: withUsers},

		{name: "routes of the clients' authority", tls: mutual, member: true, want: "a client's certificate"},
		{name: "routes of the clients' authority, with users", tls: mutual, options: withUsers, member: true, want: "a client's certificate"},
		{
			name: "routes of the clients' authority and another", tls: mutual, member: true, want: "a client's certificate",
			options: func(o *server.Options) { o.Cluster.TLSConfig = both },
		},
		{name: "routes of any authority, with users", tls: public, options: withUsers, member: true, want: "cluster listener has no password, and would accept every public"},
		{name: "routes of any authority, with a system user", tls: public, options: withSystemUser, member: true, want: "cluster listener"},
		{name: "routes of the clients' authority, with Credentials", tls: mutual, member: true, named: true},
		{name: "routes of a named authority, where clients have none", tls: serverOnly, options: withUsers, member: true},
		{
			name: "routes of an authority of their own", tls: mutual, member: true,
			options: func(o *server.Options) { o.Cluster.TLSConfig = theirs.tls(tls.RequireAndVerifyClientCert) },
		},
		{
			name: "a gateway of the clients' authority", tls: mutual, member: true, named: true, want: "gateway listener",
			options: func(o *server.Options) {
				o.Gateway = server.GatewayOpts{Name: "fabric", Port: anyPort, TLSConfig: mutual}
			},
		},

		{
			name: "a websocket without a login", tls: mutual, named: true, want: "websocket listener",
			options: func(o *server.Options) { o.Websocket = server.WebsocketOpts{Port: anyPort, TLSConfig: serverOnly} },
		},
		{
			name: "a websocket with a token", tls: mutual, named: true,
			options: func(o *server.Options) {
				o.Websocket = server.WebsocketOpts{Port: anyPort, TLSConfig: serverOnly, Token: "t"}
			},
		},
		{
			name: "a websocket with certificates", tls: mutual,
			options: func(o *server.Options) { o.Websocket = server.WebsocketOpts{Port: anyPort, TLSConfig: mutual} },
		},
		{
			name: "MQTT without a login", tls: mutual, want: "mqtt listener",
			options: func(o *server.Options) { o.MQTT = server.MQTTOpts{Port: anyPort, TLSConfig: serverOnly} },
		},
		{
			name: "leaf nodes without a login", tls: mutual, want: "leaf node listener",
			options: func(o *server.Options) { o.LeafNode.Port = anyPort },
		},
		{
			name: "leaf nodes that can use a websocket without its token", tls: mutual, want: "websocket leaf node listener",
			options: func(o *server.Options) {
				o.LeafNode = server.LeafNodeOpts{Port: anyPort, TLSConfig: mutual}
				o.Websocket = server.WebsocketOpts{Port: anyPort, TLSConfig: serverOnly, Token: "t"}
			},
		},
		{
			name: "leaf nodes with a login, beside a websocket", tls: mutual,
			options: func(o *server.Options) {
				o.LeafNode = server.LeafNodeOpts{Port: anyPort, Username: "leaf", Password: "p"}
				o.Websocket = server.WebsocketOpts{Port: anyPort, TLSConfig: serverOnly, Token: "t"}
			},
		},
		{
			name: "monitoring beyond loopback", tls: mutual, want: "monitoring listener",
			options: func(o *server.Options) { o.HTTPHost, o.HTTPSPort = "0.0.0.0", taken.Addr().(*net.TCPAddr).Port },
		},
		{name: "monitoring on loopback", tls: mutual, options: func(o *server.Options) { o.HTTPSPort = anyPort }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			cfg := embedded.Config{TLS: tt.tls, Options: tt.options}
			if tt.member {
				cfg = asMember(t, cfg)
			}
			if tt.named {
				cfg.Credentials = filepath.Join(t.TempDir(), "credentials.json")
			}

			_, err := startEmbedded(t, cfg)
			if tt.want == "" {
				natstest.Check(t, err)
			} else if !errors.Is(err, embedded.ErrUnprotected) || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("Start = %v, want ErrUnprotected with %q", err, tt.want)
			}
		})
	}
}

func TestNamedCredentialsProtectTheRoutes(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	a := newAuthority(t)
	for name, cfg := range map[string]embedded.Config{
		"client certificates": {TLS: a.tls(tls.RequireAndVerifyClientCert)},
		"users":               {TLS: a.tls(tls.NoClientCert), Options: withUsers},
		"only a system user":  {TLS: a.tls(tls.NoClientCert), Options: withSystemUser},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg.Credentials = filepath.Join(t.TempDir(), "credentials.json")
			cfg = asMember(t, cfg)
			srv := natstest.Must(startEmbedded(t, cfg))(t)
			file := natstest.Must(servercreds.Read(cfg.Credentials))(t)

			for password, want := range map[string]bool{"": false, file.Password: false, file.Cluster: true} {
				if got := routeAccepts(t, cfg.Listen, a, password); got != want {
					t.Errorf("a server with the password %q is accepted: %t, want %t", password, got, want)
				}
			}

			// A client's certificate still needs no password.
			if cfg.Options == nil {
				natstest.Dial(t, "tls://"+srv.Addr(), nats.Secure(a.tls(tls.NoClientCert)))
			}
		})
	}
}

// routeAccepts logs in at a route's port with a's certificate. A real server would not report a
// refusal, but retry.
func routeAccepts(t *testing.T, addr string, a authority, password string) bool {
	t.Helper()
	socket := natstest.Must(tls.Dial("tcp", addr, a.tls(tls.NoClientCert)))(t)
	defer socket.Close()
	natstest.Check(t, socket.SetDeadline(time.Now().Add(nodetest.WaitTimeout)))
	fmt.Fprintf(socket, `CONNECT {"cluster":"fabric","name":"b","user":"cluster","pass":%q}`+"\r\nPING\r\n", password)

	for lines := bufio.NewScanner(socket); lines.Scan(); {
		if strings.HasPrefix(lines.Text(), "PONG") {
			return true
		}
	}
	return false
}

func TestStarPermitsNoLongerSubjects(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	for _, tt := range []struct {
		name, queue string
		allow, deny []string
	}{
		{name: "a star", allow: []string{"orders.*"}},
		{name: "a star with a queue group", allow: []string{"orders.* q"}, queue: "q"},
		{name: "a star and another denial", allow: []string{"orders.*"}, deny: []string{"orders.us.>"}},
		{name: "a star in place of a fabric's longer subjects", allow: []string{"orders.*", "fab.t.production.*"}, deny: []string{"orders.*.>"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			permissions := &server.Permissions{Subscribe: &server.SubjectPermission{Allow: tt.allow, Deny: tt.deny}}
			srv, err := startEmbedded(t, embedded.Config{Options: func(o *server.Options) {
				o.Users = []*server.User{{Username: "web", Password: "p", Permissions: permissions}}
			}})
			natstest.Check(t, err)

			// The server may refuse the wider subscription, or filter its messages.
			nc := natstest.Dial(t, srv.Addr(), nats.UserInfo("web", "p"), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
			received := make(chan *nats.Msg, 4)
			for _, subject := range []string{"orders.>", "orders.*"} {
				natstest.Must(nc.ChanQueueSubscribe(subject, tt.queue, received))(t)
			}
			natstest.Publish(t, nc, "orders.eu.cards", nil)
			natstest.Publish(t, nc, "orders.new", nil)
			if got := natstest.Await(t, "a message", received).Subject; got != "orders.new" {
				t.Errorf("the user has received %s, want only orders.new", got)
			}
		})
	}
}

func TestEmbeddedServerLoadsThePrintedPermissions(t *testing.T) {
	t.Parallel()
	for _, role := range []fabric.Role{fabric.RoleObserver, fabric.RoleMember, fabric.RoleCandidate, fabric.RoleAdmin} {
		scope := fabric.Scope{Role: role, Micro: role > fabric.RoleObserver}
		user := userOf(fabric.Config{Cluster: "t", PID: "web.1"}, scope)
		_, err := startEmbedded(t, embedded.Config{Addr: embedded.None, Options: func(o *server.Options) { o.Users = []*server.User{user} }})
		if err != nil {
			t.Errorf("%v: Start = %v, want nil", role, err)
		}
	}
}

func TestGitIgnoresTheSecretsOfInit(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	program := natstest.Program(t, "git", "install git")
	for _, existing := range []string{"", "*.log"} {
		repository := t.TempDir()
		git := func(args ...string) string {
			return string(natstest.Must(exec.Command(program, append([]string{"-C", repository}, args...)...).Output())(t))
		}
		git("init")
		dir := filepath.Join(repository, "secrets")
		if existing != "" {
			natstest.Check(t, os.Mkdir(dir, 0o700))
			nodetest.Write(t, filepath.Join(dir, ".gitignore"), []byte(existing))
			nodetest.Write(t, filepath.Join(dir, "a.log"), nil)
		}

		natstest.Must(embedded.Init(dir, []string{"a:4222"}))(t)
		git("add", "-A")
		if got, want := git("ls-files"), "secrets/.gitignore\nsecrets/fabric-ca.pem\n"; got != want {
			t.Errorf("with the rules %s, git has added %q, want %q", cmp.Or(existing, "none"), got, want)
		}
	}
}
