package main

import (
	"context"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/natstest"
	"github.com/natsfabric/natsfabric/internal/permission"
)

// A server with TLS and two users; the member may be itself, and nobody else.
func TestSecure(t *testing.T) {
	natstest.Slow(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	accounts, err := permission.Accounts(permission.Shared, []permission.User{
		user("root", fabric.RoleAdmin), user("web-1", fabric.RoleMember),
	})
	if err != nil {
		t.Fatal(err)
	}
	conf, ca := filepath.Join(t.TempDir(), "shop.conf"), filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(conf, []byte(accounts), 0o600); err != nil {
		t.Fatal(err)
	}
	web := httptest.NewTLSServer(nil) // has a certificate for 127.0.0.1
	defer web.Close()
	authority := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: web.Certificate().Raw})
	if err := os.WriteFile(ca, authority, 0o600); err != nil {
		t.Fatal(err)
	}
	srv := natstest.Start(t, func(o *server.Options) {
		if err := o.ProcessConfigFile(conf); err != nil {
			t.Fatal(err)
		}
		o.TLS, o.TLSTimeout, o.TLSConfig = true, 5, &tls.Config{Certificates: web.TLS.Certificates, MinVersion: tls.VersionTLS12}
	})
	url := strings.Replace(srv.URL(), "nats://", "tls://", 1)
	root, err := fabric.Join(ctx, fabric.Config{
		Cluster: "shop", PID: "root", URL: url, NATS: []nats.Option{nats.RootCAs(ca), nats.UserInfo("root", "secret")},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer root.Leave(context.Background())

	running, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- run(running, url, ca, "web-1", "secret") }()
	answer, err := root.Request(ctx, "web-1", nil)
	for errors.Is(err, fabric.ErrNoPeer) || errors.Is(err, fabric.ErrUnreachable) { // it is not there yet
		time.Sleep(10 * time.Millisecond)
		answer, err = root.Request(ctx, "web-1", nil)
	}
	if err != nil || string(answer.Data) != "hello root, said web-1" {
		t.Errorf("web-1 answers %v, %v", answer, err)
	}
	stop()
	if err := <-ended; err != nil {
		t.Errorf("run = %v", err)
	}

	_, err = fabric.Join(ctx, fabric.Config{
		Cluster: "shop", PID: "root", URL: url, NATS: []nats.Option{nats.RootCAs(ca), nats.UserInfo("web-1", "secret")},
	})
	if !errors.Is(err, fabric.ErrPermission) {
		t.Errorf("web-1 as root: %v, want %v", err, fabric.ErrPermission)
	}
}

func user(pid fabric.PID, role fabric.Role) permission.User {
	return permission.User{
		Config: fabric.Config{Cluster: "shop", PID: pid}, Scope: fabric.Scope{Role: role}, Credential: `"secret"`,
	}
}
