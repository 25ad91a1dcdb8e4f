package doctor

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net"
	"net/http/httptest"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/natsfabric/natsfabric/cmd/fabric-node/internal/cli"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/messaging/mail"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/protocol/wire"
)

const (
	testTimeout = 10 * time.Second
	// bubbleURL stands for a server in fake time, which has no address.
	bubbleURL = "nats://bubble.invalid:4222"
)

// newDoctor returns an admin's doctor for the fabric of joinExamined. It tries the URLs in order.
func newDoctor(urls string, opts ...nats.Option) *doctor {
	opts = append(opts, nats.DontRandomize())
	flags := cli.Options{Cluster: "c", Env: "test", Server: urls, TTL: fabric.DefaultLease, Timeout: testTimeout}
	return &doctor{
		Role: fabric.RoleAdmin,
		App:  &cli.App{Opts: flags, NATS: opts, Log: slog.New(slog.DiscardHandler)},
		ep:   cli.Endpoint{URL: urls, NATS: opts},
	}
}

// severities returns the severity of each finding of check.
func (f findings) severities(check string) (all []Severity) {
	for _, one := range f {
		if one.Check == check {
			all = append(all, one.Severity)
		}
	}
	return all
}

func TestAnonymousAccess(t *testing.T) {
	natstest.Medium(t)
	open := func(*server.Options) {}
	password := func(o *server.Options) { o.Username, o.Password = "u", "p" }
	token := func(o *server.Options) { o.Authorization = "p" }
	onlySystemUser := func(o *server.Options) {
		system := server.NewAccount(server.DEFAULT_SYSTEM_ACCOUNT)
		o.Accounts = []*server.Account{system}
		o.Users = []*server.User{{Username: "admin", Password: "p", Account: system}}
	}
	cert, roots := loopbackCertificate(t)
	withTLS := func(clients tls.ClientAuthType) func(*server.Options) {
		return func(o *server.Options) {
			o.TLSConfig = &tls.Config{Certificates: []tls.Certificate{cert}, ClientAuth: clients}
			o.TLSTimeout = testTimeout.Seconds()
		}
	}

	for _, tt := range []struct {
		name    string
		server  func(*server.Options)
		client  nats.Option
		urlUser string
		want    []Severity
	}{
		{name: "no authentication", server: open, want: []Severity{Warning}},
		{name: "only a system user", server: onlySystemUser, want: []Severity{healthy}},
		{name: "only TLS", server: withTLS(tls.NoClientCert), client: nats.Secure(&tls.Config{RootCAs: roots}), want: []Severity{healthy}},
		{name: "TLS and an ignored password", server: withTLS(tls.NoClientCert), client: nats.Secure(&tls.Config{RootCAs: roots}), urlUser: "u:p@", want: []Severity{healthy}},
		{name: "a password", server: password, client: nats.UserInfo("u", "p")},
		{name: "a password in the URL", server: password, urlUser: "u:p@"},
		{name: "a token", server: token, client: nats.Token("p")},
		{name: "a certificate", server: withTLS(tls.RequireAnyClientCert), client: nats.Secure(&tls.Config{RootCAs: roots, Certificates: []tls.Certificate{cert}})},
	} {
		t.Run(tt.name, func(t *testing.T) {
			d := newDoctor("nats://"+tt.urlUser+hostOf(natstest.Start(t, tt.server).URL()), tt.client)
			d.pid = "doctor"
			if !d.connect(fabric.Config{Cluster: "c", Env: "test"}) {
				t.Fatalf("found %v, want a connection", d.Found)
			}
			defer d.nc.Close()
			if got := d.Found.severities("identity"); !slices.Equal(got, tt.want) {
				t.Errorf("found %v, want the severities %v for identity", d.Found, tt.want)
			}
		})
	}
}

// loopbackCertificate returns the certificate of package httptest, and a pool that trusts it.
func loopbackCertificate(t *testing.T) (tls.Certificate, *x509.CertPool) {
	web := httptest.NewTLSServer(nil)
	t.Cleanup(web.Close)
	roots := x509.NewCertPool()
	roots.AddCert(web.Certificate())
	return web.TLS.Certificates[0], roots
}

func TestLostConnectionIsNoMissingPermission(t *testing.T) {
	natstest.Medium(t)
	for fault, inject := range map[string]func(*natstest.Link){"closed": (*natstest.Link).Sever, "silent": (*natstest.Link).Cut} {
		for probe, text := range map[string]string{
			"the inbox":    "SUB " + fabric.InboxPrefix("c", "test", "doctor") + ".>",
			"the role":     "STREAM.CREATE.",
			"a permission": `{"stream_name":"_"}`,
		} {
			natstest.RunBubble(t, fault+" at the probe of "+probe, func(t *testing.T, s *natstest.Server) {
				link := s.Link()
				d := newDoctor(bubbleURL, nats.InProcessServer(link.Tap(func(written []byte) {
					if bytes.Contains(written, []byte(text)) {
						inject(link)
					}
				})))
				began := time.Now()
				d.runChecks(t.Context())

				if got := d.Found.severities("permissions"); !slices.Equal(got, []Severity{Unknown}) {
					t.Errorf("the permissions are %v, want one unknown result", got)
				}
				if took := time.Since(began); took >= 2*testTimeout {
					t.Errorf("the checks took %v, want at most one timeout of %v", took, testTimeout)
				}
			})
		}
	}
}

// A firewallDialer reaches only bubbleURL. Connections to other addresses time out.
type firewallDialer struct{ link *natstest.Link }

func (f firewallDialer) Dial(_, addr string) (net.Conn, error) {
	if addr == hostOf(bubbleURL) {
		return f.link.InProcessConn()
	}
	time.Sleep(testTimeout)
	return nil, os.ErrDeadlineExceeded
}

func TestSilentAddressesLeaveTimeForJetStream(t *testing.T) {
	natstest.Medium(t)
	natstest.Bubble(t, func(t *testing.T, s *natstest.Server) {
		joinExamined(t, fabric.Config{Conn: s.Connect()})
		urls := bubbleURL + ",a.invalid,b.invalid,c.invalid,d.invalid,e.invalid"
		d := newDoctor(urls, nats.SetCustomDialer(firewallDialer{s.Link()}), nats.SkipHostLookup())
		d.runChecks(t.Context())

		if got := d.Found.severities("routes"); len(got) != 5 || d.Found.worst() != Warning {
			t.Errorf("found %v, want five silent addresses and nothing worse", d.Found)
		}
	})
}

func TestMailStreamChecks(t *testing.T) {
	natstest.Medium(t)
	type config = jetstream.StreamConfig
	for _, tt := range []struct {
		name, pid, stream string
		edit              func(*config)
		wantField         string // empty if the streams are usable
	}{
		{name: "a PID with dots", pid: "web-1.example.com"},
		{name: "another quota", stream: "_mail", edit: func(c *config) { c.MaxMsgsPerSubject = 7 }},
		{name: "a full mailbox discards", stream: "_mail", edit: func(c *config) { c.DiscardNewPerSubject = false }, wantField: "discard_new_per_subject"},
		{name: "other subjects", stream: "_mail", edit: func(c *config) { c.Subjects = []string{"other"} }, wantField: "subjects"},
		{name: "dead letters are discarded", stream: "_dead", edit: func(c *config) { c.Discard = jetstream.DiscardOld }, wantField: "discard"},
	} {
		natstest.RunBubble(t, tt.name, func(t *testing.T, s *natstest.Server) {
			joinExamined(t, fabric.Config{Conn: s.Connect()})
			subjects := wire.NewSubjects("c", "test", "a")
			store := mail.New(s.Connect(), mail.Config{
				Name: kv.Name("c", "test"), Mail: subjects.MailAll(), Dead: subjects.DeadAll(),
				Quota: 10, Bytes: 1 << 20, Age: time.Hour, Logger: slog.New(slog.DiscardHandler),
			})
			natstest.Check(t, store.Open(t.Context(), true))
			if tt.edit != nil {
				js := natstest.JetStream(t, s.Connect())
				cfg := natstest.Stream(t, js, kv.Name("c", "test")+tt.stream).CachedInfo().Config
				tt.edit(&cfg)
				natstest.UpdateStream(t, js, cfg)
			}

			d := newDoctor(bubbleURL, nats.InProcessServer(s.Link()))
			d.App.Opts.PID = tt.pid
			d.runChecks(t.Context())

			got := d.Found.severities("mail")
			if tt.wantField == "" && len(got) > 0 {
				t.Errorf("found %v, want nothing about mail", d.Found)
			}
			if tt.wantField != "" && (len(got) != 1 || !d.Found.has("mail", Critical, tt.stream+": "+tt.wantField)) {
				t.Errorf("found %v, want only the setting %s for mail", d.Found, tt.wantField)
			}
		})
	}
}

func TestListedServerWithoutTheFabric(t *testing.T) {
	natstest.Medium(t)
	used, empty := natstest.Start(t).URL(), natstest.Start(t).URL()
	joinExamined(t, fabric.Config{URL: used})

	for urls, want := range map[string]bool{used + "," + empty: true, empty + "," + used: true, used + "," + used: false} {
		d := newDoctor(urls)
		d.runChecks(t.Context())
		d.addStatusProblems(t.Context())
		if got := d.Found.has("cluster", Warning, "second fabric"); got != want {
			t.Errorf("%s: found %v, want a warning of a second fabric: %t", urls, d.Found, want)
		}
	}
}
