package embedded_test

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/fabric/login"
	"github.com/natsfabric/natsfabric/internal/nats/servercreds"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func initFiles(t *testing.T, addrs ...string) embedded.InitFiles {
	t.Helper()
	return natstest.Must(embedded.Init(t.TempDir(), addrs))(t)
}

func TestInitForOneServer(t *testing.T) {
	t.Parallel()
	addr := freeAddrs(t, 1)[0]
	files := initFiles(t, addr)
	natstest.Check(t, os.Chmod(files.Server, 0o660)) // as on a Kubernetes volume
	srv := start(t, embedded.Config{Credentials: files.Server})

	for _, cfg := range []fabric.Config{
		{Cluster: "shop", Login: login.Context(files.Client)},
		{Cluster: "shop", NATS: []nats.Option{nats.InProcessServer(srv)}},
	} {
		natstest.Must(fabric.Join(testContext(t), cfg))(t).Leave(t.Context())
	}

	// The first handshake loads the system's authorities, which under Wine can exceed its timeout.
	systemUser := natstest.Must(embedded.SystemUser(files.Server))(t)
	if first, err := nats.Connect(addr, systemUser); err == nil {
		first.Close()
	}
	natstest.Dial(t, addr, systemUser)

	if _, err := nats.Connect(addr, nats.RootCAs(files.Authority)); !errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("connect without a password: %v, want %v", err, nats.ErrAuthorization)
	}
	_, err := nats.Connect(srv.ClientURL(), nats.RootCAs(initFiles(t, addr).Authority))
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); !ok {
		t.Errorf("connect with another authority: %v, want a verification error", err)
	}
}

func TestClientFilesHaveNoServerSecret(t *testing.T) {
	files := initFiles(t, freeAddrs(t, 1)...)
	creds := natstest.Must(servercreds.Read(files.Server))(t)
	for _, path := range []string{files.Client, files.Authority} {
		text := string(natstest.Must(os.ReadFile(path))(t))
		for _, secret := range []string{creds.System, creds.Cluster, "PRIVATE KEY"} {
			if strings.Contains(text, secret) {
				t.Errorf("%s contains %s", path, secret)
			}
		}
		startError(t, path, embedded.Config{Credentials: path}, embedded.ErrConfig)
	}
}

// Options sees the defaults for a real cluster, and then keeps the server from using them.
func TestInitDefaults(t *testing.T) {
	var got *server.Options
	cfg := embedded.Config{
		Credentials: initFiles(t, "a:4222", "balancer:4222", "[2001:db8::1]:4222").Server,
		Routes:      []string{"r1:6222", "r2:6222", "192.0.2.3:6222"},
		Options: func(o *server.Options) {
			got = o.Clone()
			*o = server.Options{DontListen: true}
		},
	}
	start(t, cfg)

	if got.Host != "0.0.0.0" || got.Port != 4222 || got.Cluster.Host != "0.0.0.0" || got.Cluster.Port != 6222 {
		t.Errorf("the listeners are %s:%d and %s:%d, want 4222 and 6222 on all interfaces", got.Host, got.Port, got.Cluster.Host, got.Cluster.Port)
	}
	if c := got.Cluster.TLSConfig; c.ClientAuth != tls.RequireAndVerifyClientCert || c.ClientCAs == nil {
		t.Error("routes need no certificate of the authority")
	}
	for host, want := range map[string]bool{"balancer": true, "2001:db8::1": true, "r2": true, "192.0.2.3": true, "localhost": true, "other": false} {
		if err := got.TLSConfig.Certificates[0].Leaf.VerifyHostname(host); (err == nil) != want {
			t.Errorf("VerifyHostname(%s) = %v, want valid: %t", host, err, want)
		}
	}

	cfg.Routes[0] = "r1:6223"
	startError(t, "routes with different ports", cfg, embedded.ErrConfig)
}

func TestLeafWithInit(t *testing.T) {
	t.Parallel()
	addrs := freeAddrs(t, 2)
	creds := initFiles(t, addrs[0]).Server
	start(t, embedded.Config{Credentials: creds, Leafs: addrs[1]})
	awaitCluster(t, start(t, embedded.Config{Credentials: creds, Hub: addrs[1:]}))
}

func TestOwnCertificateOverridesInit(t *testing.T) {
	t.Parallel()
	files := newCertificateFiles(t)
	files.issue(t, "own")()
	own := &tls.Config{Certificates: []tls.Certificate{natstest.Must(tls.LoadX509KeyPair(files.cert, files.key))(t)}}
	for what, cfg := range map[string]embedded.Config{
		"CertFile": {CertFile: files.cert, KeyFile: files.key},
		"TLS":      {TLS: own},
		"Options":  {Options: func(o *server.Options) { o.TLSConfig = own }},
	} {
		cfg.Credentials = initFiles(t, freeAddrs(t, 1)...).Server
		if got := files.presented(t, start(t, cfg)); got != "own" {
			t.Errorf("with %s the server presents %q, want own", what, got)
		}
	}
}

func TestInitNeverOverwrites(t *testing.T) {
	for _, name := range []string{"server.json", "client.json", "fabric-ca.pem"} {
		dir := t.TempDir()
		natstest.Check(t, os.WriteFile(filepath.Join(dir, name), []byte("old"), 0o600))
		before := readTree(t, dir)
		if _, err := embedded.Init(dir, []string{"a:4222"}); !errors.Is(err, fs.ErrExist) {
			t.Errorf("Init beside %s = %v, want %v", name, err, fs.ErrExist)
		}
		if !maps.Equal(readTree(t, dir), before) {
			t.Errorf("Init beside %s has changed the directory", name)
		}
	}
}

func TestInitWithBadAddresses(t *testing.T) {
	for _, addrs := range [][]string{nil, {""}, {"a"}, {":4222"}, {"0.0.0.0:4222"}, {"a:0"}, {"a b:1"}, {"ä:1"}, {"a:1,b:1"}, {"nats://u:canary@a:1"}} {
		_, err := embedded.Init(t.TempDir(), addrs)
		if !errors.Is(err, embedded.ErrConfig) || strings.Contains(err.Error(), "canary") {
			t.Errorf("Init(%q) = %v, want ErrConfig without a password", addrs, err)
		}
	}
}

func TestWarnsOfAHostWithoutAPort(t *testing.T) {
	natstest.Medium(t)
	addr := freeAddrs(t, 1)[0]
	files := initFiles(t, addr)
	var content map[string]any
	natstest.Check(t, json.Unmarshal(natstest.Must(os.ReadFile(files.Server))(t), &content))
	content["hosts"] = []string{addr, "nats.example.com", "other.example.com:4222", "nats://url.example.com:4222"}
	natstest.Check(t, os.WriteFile(files.Server, natstest.Must(json.Marshal(content))(t), 0o600))

	var got []string
	logger := natstest.OnLog(func(r slog.Record) {
		for attr := range r.Attrs {
			if attr.Key == "entry" {
				got = append(got, attr.Value.String())
			}
		}
	})
	start(t, embedded.Config{Credentials: files.Server, Addr: addr, Standalone: true, Logger: logger})
	if want := []string{"nats.example.com", "nats://url.example.com:4222"}; !slices.Equal(got, want) {
		t.Errorf("the server warns of %q, want %q", got, want)
	}
}
