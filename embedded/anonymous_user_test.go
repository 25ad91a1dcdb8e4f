package embedded_test

import (
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/natsfabric/natsfabric/embedded"
	"github.com/natsfabric/natsfabric/internal/natstest"
)

func TestOnlyASystemUser(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		`accounts { $SYS { users: [{user: admin, password: secret}] } }`,
		`accounts { OPS { users: [{user: admin, password: secret}] } }, system_account: OPS`,
	} {
		configure := func(o *server.Options) { natstest.Check(t, o.ProcessConfigString(text)) }
		srv := start(t, embedded.Config{Options: configure})
		for range 2 {
			if _, err := nats.Connect(srv.Addr()); !errors.Is(err, nats.ErrAuthorization) {
				t.Errorf("%s: an anonymous client gets %v, want %v", text, err, nats.ErrAuthorization)
			}
			natstest.Dial(t, srv.Addr(), nats.UserInfo("admin", "secret"))
			put(t, bucket(t, connect(t, srv)), "v")
			hasValue(t, natstest.Dial(t, srv.ClientURL()), "over TCP")
			natstest.Check(t, srv.Restart(testContext(t)))
		}

		natstest.Dial(t, start(t, embedded.Config{Options: configure, Insecure: true}).Addr())

		withUser := start(t, embedded.Config{Options: func(o *server.Options) {
			configure(o)
			o.Users = append(o.Users, &server.User{Username: "u", Password: "p"})
		}})
		natstest.Dial(t, withUser.Addr(), nats.UserInfo("u", "p"))
		if _, err := nats.Connect(withUser.Addr()); !errors.Is(err, nats.ErrAuthorization) {
			t.Errorf("%s and another user: an anonymous client gets %v, want %v", text, err, nats.ErrAuthorization)
		}
	}
}

func TestHubWithOnlyASystemUser(t *testing.T) {
	natstest.Medium(t)
	t.Parallel()
	path := filepath.Join(t.TempDir(), "credentials.json")
	startHub := func(systemUser, leafs string) *embedded.Server {
		text := "accounts { $SYS { users: [{user: " + systemUser + ", password: secret}] } }"
		return start(t, embedded.Config{Credentials: path, Leafs: leafs, Options: fromConfig(t, text)})
	}
	leafs := freeAddrs(t, 2)

	hub := startHub("admin", leafs[0])
	awaitCluster(t, start(t, embedded.Config{Credentials: path, Hub: leafs[:1]}))
	asServer := nats.UserInfo("cluster", credentials(t, path)["cluster_password"])
	if _, err := nats.Connect(hub.Addr(), asServer, nats.Timeout(20*time.Second)); !errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("a client with the servers' password gets %v, want %v", err, nats.ErrAuthorization)
	}

	// A user that has the name of the servers' user keeps its password.
	natstest.Dial(t, startHub("cluster", leafs[1]).Addr(), nats.UserInfo("cluster", "secret"))
}
